//! The forms in which a client can send a command: plainly, in `MULTI`, in a script and in a function.

use lockfence_testkit::{Reply, Server, args, cmd};

/// Returns only the length of a list, because Valkey's I/O threads can drop a list that a script returns (valkey#4060).
const SCRIPT: &str = "
    local reply = redis.call(unpack(ARGV))
    if type(reply) == 'table' and not reply.ok then return #reply end
    return reply";
/// How servers say `NOPERM` in a script.
const DENIALS: [&str; 2] = ["ERR The user executing the script can't access", "ERR ACL failure in script"];
const ABORTED: &str = "EXECABORT Transaction discarded because of: ";

pub(crate) type Command = Vec<Vec<u8>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Form {
    Plain,
    Multi,
    Script,
    Function,
}

impl Form {
    pub(crate) const ALL: [Self; 4] = [Self::Plain, Self::Multi, Self::Script, Self::Function];

    /// Gives `send` a pipeline with each command in this form, and returns each command's own reply.
    ///
    /// The commands' keys must be in the slot of `keys`. On Valkey 9.1, a script with two slots makes other clients fail.
    pub(crate) fn ask(
        self,
        keys: &[String],
        commands: &[Command],
        send: impl FnOnce(&[Command]) -> Vec<Reply>,
    ) -> Vec<Reply> {
        let pipeline: Vec<_> = commands.iter().flat_map(|command| self.wrap(keys, command.clone())).collect();
        send(&pipeline).chunks(pipeline.len() / commands.len()).map(own_reply).collect()
    }

    /// At the memory limit, a server can refuse a transaction or a function whatever is in it, even a release.
    pub(crate) fn lacked_memory(self, reply: &Reply) -> bool {
        matches!(self, Self::Multi | Self::Function) && reply.is_err() && reply.err().starts_with("OOM ")
    }

    fn wrap(self, keys: &[String], command: Command) -> Vec<Command> {
        let keys: Command = keys.iter().map(|key| key.clone().into_bytes()).collect();
        match self {
            Self::Plain => vec![command],
            Self::Multi => vec![args!["MULTI"], command, args!["EXEC"]],
            Self::Script => vec![[args!["EVAL", SCRIPT, keys.len()], keys, command].concat()],
            Self::Function => vec![[args!["FCALL", "run", keys.len()], keys, command].concat()],
        }
    }
}

pub(crate) fn load_function(server: &Server) {
    let library =
        format!("#!lua name=production\nredis.register_function('run', function(_, ARGV) {SCRIPT} end)");
    cmd!(server.connect(), "FUNCTION", "LOAD", library).no_err();
}

/// The reply of one command, from the replies to its form.
fn own_reply(replies: &[Reply]) -> Reply {
    match replies {
        [Reply::Error(line)] if DENIALS.iter().any(|denial| line.starts_with(denial)) => {
            Reply::Error(format!("NOPERM {line}"))
        }
        [reply] => reply.clone(),
        [_, not_queued @ Reply::Error(_), _] => not_queued.clone(),
        [_, _, Reply::Error(line)] => Reply::Error(line.trim_start_matches(ABORTED).to_owned()),
        [_, _, executed] => executed.items()[0].clone(),
        _ => panic!("no form has these replies: {replies:?}"),
    }
}
