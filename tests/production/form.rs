//! The forms in which a client can send a command: plainly, in `MULTI`, in a script and in a function.

use lockfence_testkit::{Reply, Server, args, cmd};

/// Returns only the length of a list, because Valkey's I/O threads can drop a list that a script returns (valkey#4060).
const SCRIPT: &str = "
    if KEYS[1] then redis.pcall('FENCE.CHECK', KEYS[1], 2, 'RECEIPT') end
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
    /// A transaction or script first gets a receipt from `fence`, which must be at token 2. The commands' keys must be in
    /// that fence's slot: on Valkey 9.1, a script with two slots makes other clients fail.
    pub(crate) fn ask(
        self,
        fence: Option<&str>,
        commands: &[Command],
        send: impl FnOnce(&[Command]) -> Vec<Reply>,
    ) -> Vec<Reply> {
        let pipeline: Vec<_> =
            commands.iter().flat_map(|command| self.wrap(fence, command.clone())).collect();
        send(&pipeline).chunks(pipeline.len() / commands.len()).map(own_reply).collect()
    }

    /// At the memory limit, a server can refuse a transaction or a function whatever is in it, even a release.
    pub(crate) fn lacked_memory(self, reply: &Reply) -> bool {
        matches!(self, Self::Multi | Self::Function) && reply.is_err() && reply.err().starts_with("OOM ")
    }

    fn wrap(self, fence: Option<&str>, command: Command) -> Vec<Command> {
        let keys: Command = fence.iter().map(|key| key.as_bytes().to_vec()).collect();
        let receipt = Vec::from_iter(fence.map(|fence| args!["FENCE.CHECK", fence, 2, "RECEIPT"]));
        match self {
            Self::Plain => vec![command],
            Self::Multi => [vec![args!["MULTI"]], receipt, vec![command, args!["EXEC"]]].concat(),
            Self::Script => vec![[args!["EVAL", SCRIPT, keys.len()], keys, command].concat()],
            Self::Function => vec![[args!["FCALL", "run", keys.len()], keys, command].concat()],
        }
    }
}

pub(crate) fn load_function(server: &Server) {
    let library =
        format!("#!lua name=production\nredis.register_function('run', function(KEYS, ARGV) {SCRIPT} end)");
    cmd!(server.connect(), "FUNCTION", "LOAD", library).no_err();
}

/// The reply of one command, from the replies to its form.
fn own_reply(replies: &[Reply]) -> Reply {
    match replies {
        [Reply::Error(line)] if DENIALS.iter().any(|denial| line.starts_with(denial)) => {
            Reply::Error(format!("NOPERM {line}"))
        }
        [reply] => reply.clone(),
        [.., not_queued @ Reply::Error(_), _] | [_, not_queued @ Reply::Error(_), _, _] => not_queued.clone(),
        [.., Reply::Error(line)] => Reply::Error(line.trim_start_matches(ABORTED).to_owned()),
        [.., executed] => executed.items().last().unwrap().clone(),
        [] => panic!("no form has these replies: {replies:?}"),
    }
}
