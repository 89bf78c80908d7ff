//! Which commands the servers have run or refused, and in which forms.

use std::collections::BTreeSet;
use std::sync::Mutex;

use lockfence_testkit::{Reply, Server};

use crate::form::{Command, Form};
use crate::profile;

const REFUSALS: [&str; 6] = [
    "fence.advance FENCED",
    "fence.call FENCED",
    "fence.call NOPERM",
    "fence.check FENCED",
    "fence.write FENCED",
    "fence.write NOPERM",
];

/// The cases that the load has yet to meet. A case is a command's name, followed by the error's code if it is refused.
pub(crate) struct Coverage(Mutex<BTreeSet<(Form, String)>>);

impl Coverage {
    pub(crate) fn new(server: &Server) -> Self {
        let cases = profile::commands(server).into_iter().chain(REFUSALS.map(str::to_owned));
        let mut cases: BTreeSet<_> =
            cases.flat_map(|case| Form::ALL.map(|form| (form, case.clone()))).collect();
        // A cluster refuses this one.
        if server.info("cluster")["cluster_enabled"] == "1" {
            cases.remove(&(Form::Multi, "lock.list".to_owned()));
            cases.insert((Form::Multi, "lock.list ERR".to_owned()));
        }
        Self(Mutex::new(cases))
    }

    pub(crate) fn note(&self, form: Form, commands: &[Command], replies: &[Reply]) {
        for (command, reply) in commands.iter().zip(replies) {
            let name = String::from_utf8_lossy(&command[0]).to_lowercase();
            let case = match reply {
                Reply::Error(line) => format!("{name} {}", line.split(' ').next().unwrap()),
                _ => name,
            };
            self.0.lock().unwrap().remove(&(form, case));
        }
    }

    pub(crate) fn missing(&self) -> Vec<String> {
        self.0.lock().unwrap().iter().map(|(form, case)| format!("{case} in the form {form:?}")).collect()
    }
}
