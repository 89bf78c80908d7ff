//! The documentation of a command's arguments, for `COMMAND DOCS` and `help` in redis-cli. It does not affect parsing.

use std::ffi::CStr;
use std::ptr;

use redis_module::raw;

/// One argument, or several that belong together.
pub(crate) struct Arg {
    name: &'static CStr,
    kind: Kind,
    /// The fixed word before it, such as WAIT.
    token: Option<&'static CStr>,
    flags: u32,
}

enum Kind {
    Key,
    Text,
    Number,
    /// Only the fixed word, such as SHARED.
    Word,
    OneOf(&'static [Arg]),
    Block(&'static [Arg]),
}

impl Kind {
    const fn number(&self) -> raw::RedisModuleCommandArgType {
        match self {
            Self::Key => raw::RedisModuleCommandArgType_REDISMODULE_ARG_TYPE_KEY,
            Self::Text => raw::RedisModuleCommandArgType_REDISMODULE_ARG_TYPE_STRING,
            Self::Number => raw::RedisModuleCommandArgType_REDISMODULE_ARG_TYPE_INTEGER,
            Self::Word => raw::RedisModuleCommandArgType_REDISMODULE_ARG_TYPE_PURE_TOKEN,
            Self::OneOf(_) => raw::RedisModuleCommandArgType_REDISMODULE_ARG_TYPE_ONEOF,
            Self::Block(_) => raw::RedisModuleCommandArgType_REDISMODULE_ARG_TYPE_BLOCK,
        }
    }

    const fn parts(&self) -> &'static [Arg] {
        match self {
            Self::OneOf(parts) | Self::Block(parts) => parts,
            Self::Key | Self::Text | Self::Number | Self::Word => &[],
        }
    }
}

impl Arg {
    const fn new(name: &'static CStr, kind: Kind) -> Self {
        Self { name, kind, token: None, flags: raw::REDISMODULE_CMD_ARG_NONE }
    }

    pub(crate) const fn one_of(name: &'static CStr, parts: &'static [Self]) -> Self {
        Self::new(name, Kind::OneOf(parts))
    }

    pub(crate) const fn block(name: &'static CStr, parts: &'static [Self]) -> Self {
        Self::new(name, Kind::Block(parts))
    }

    pub(crate) const fn key(name: &'static CStr) -> Self {
        Self::new(name, Kind::Key)
    }

    pub(crate) const fn text(name: &'static CStr) -> Self {
        Self::new(name, Kind::Text)
    }

    pub(crate) const fn number(name: &'static CStr) -> Self {
        Self::new(name, Kind::Number)
    }

    pub(crate) const fn word(name: &'static CStr, word: &'static CStr) -> Self {
        Self::new(name, Kind::Word).after(word)
    }

    pub(crate) const fn after(self, word: &'static CStr) -> Self {
        Self { token: Some(word), ..self }
    }

    pub(crate) const fn optional(self) -> Self {
        Self { flags: self.flags | raw::REDISMODULE_CMD_ARG_OPTIONAL, ..self }
    }

    pub(crate) const fn any_number(self) -> Self {
        Self { flags: self.flags | raw::REDISMODULE_CMD_ARG_MULTIPLE, ..self }.optional()
    }
}

/// Owns the argument arrays in the server's C layout, each terminated by an empty element. Must outlive the call that reads them.
#[derive(Default)]
pub(super) struct ArgArrays {
    arrays: Vec<Vec<raw::RedisModuleCommandArg>>,
}

impl ArgArrays {
    pub(super) fn array(&mut self, args: &[Arg]) -> *mut raw::RedisModuleCommandArg {
        let mut array: Vec<_> = args.iter().map(|arg| self.one(arg)).collect();
        array.push(empty());
        let first = array.as_mut_ptr();
        self.arrays.push(array);
        first
    }

    fn one(&mut self, arg: &Arg) -> raw::RedisModuleCommandArg {
        let parts = arg.kind.parts();
        raw::RedisModuleCommandArg {
            name: arg.name.as_ptr(),
            type_: arg.kind.number(),
            token: arg.token.map_or(ptr::null(), CStr::as_ptr),
            flags: arg.flags.cast_signed(),
            subargs: if parts.is_empty() { ptr::null_mut() } else { self.array(parts) },
            ..empty()
        }
    }
}

/// The element that ends an array.
const fn empty() -> raw::RedisModuleCommandArg {
    raw::RedisModuleCommandArg {
        name: ptr::null(),
        type_: raw::RedisModuleCommandArgType_REDISMODULE_ARG_TYPE_STRING,
        key_spec_index: 0,
        token: ptr::null(),
        summary: ptr::null(),
        since: ptr::null(),
        flags: 0,
        deprecated_since: ptr::null(),
        subargs: ptr::null_mut(),
        display_text: ptr::null(),
    }
}
