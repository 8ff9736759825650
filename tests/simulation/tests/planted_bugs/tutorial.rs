//! Reads and rewrites the tutorial's commands that inject a bug.
//!
//! Such a command has the form `--seed N --planted NAME`, where N is the bug's pin.

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/tutorial");
const PAGES: [&str; 3] = ["simulation.md", "transactions.md", "watch.md"];

pub(crate) struct Command {
    pub(crate) page: &'static str,
    pub(crate) bug: String,
    pub(crate) seed: u64,
}

impl Command {
    #[allow(
        clippy::disallowed_methods,
        reason = "it edits the manual, outside any run"
    )]
    pub(crate) fn rewrite_seed(&self, seed: u64) {
        let old = format!("--seed {} --planted {}", self.seed, self.bug);
        let new = format!("--seed {seed} --planted {}", self.bug);
        let text = read(self.page).replace(&old, &new);
        std::fs::write(format!("{FOLDER}/{}", self.page), text).unwrap();
    }
}

pub(crate) fn commands() -> Vec<Command> {
    let mut commands = Vec::new();
    for page in PAGES {
        let text = read(page);
        assert!(text.contains(" --planted "), "{page} has lost its commands");
        for line in text.lines().filter(|line| line.contains(" --planted ")) {
            let flags = line.split(' ').skip_while(|word| *word != "--seed");
            let words: Vec<&str> = flags.collect();
            let [_, seed, "--planted", bug, ..] = words[..] else {
                panic!("{page}: write `--seed N --planted NAME` in: {line}");
            };
            commands.push(Command {
                page,
                bug: bug.to_owned(),
                seed: seed.parse().unwrap(),
            });
        }
    }
    commands
}

fn read(page: &str) -> String {
    std::fs::read_to_string(format!("{FOLDER}/{page}")).unwrap()
}
