//! The classic mistakes, each of which a test of the tutorial must catch and name.

use super::Outcome;
use super::project::Project;
use std::path::Path;

pub(super) struct Mistake {
    pub(super) name: &'static str,
    file: &'static str,
    /// Text that occurs once in the file.
    right: &'static str,
    wrong: &'static str,
    pub(super) test: &'static str,
    /// Text that the failing test must print.
    pub(super) symptom: &'static str,
}

pub(super) const MISTAKES: [Mistake; 9] = [
    Mistake {
        name: "an unpersisted vote",
        file: "src/raft.rs",
        right: "voted_for: self.voted_for,",
        wrong: "voted_for: None,",
        test: "task_2_8_a_vote_survives_a_restart",
        symptom: "voted twice in term 1",
    },
    Mistake {
        name: "committing an older term's entry by counting",
        file: "src/raft.rs",
        right: "self.log.term_at(index) == Some(self.term)",
        wrong: "true",
        test: "task_2_6_an_older_terms_entry_is_not_committed_by_counting",
        symptom: "committed an older term's entry by counting",
    },
    Mistake {
        name: "a vote for a candidate that is behind",
        file: "src/raft.rs",
        right: "< (self.log.last_term(), self.log.last_index())",
        wrong: "< (0, 0)",
        test: "task_2_7_logs_agree_on_a_faulty_network",
        symptom: "committed entry lost",
    },
    Mistake {
        name: "a read from a deposed leader",
        file: "src/replica.rs",
        right: "writes.\n        self.propose(ticket, request)",
        wrong: "writes.
            if !self.raft.is_leader() { return Err(Error::NotLeader); }
            self.answer(ticket, self.machine.read(&request));
            Ok(())",
        test: "task_3_3_a_deposed_leader_serves_no_stale_read",
        symptom: "stale read: the deposed leader",
    },
    Mistake {
        name: "a retry that applies twice",
        file: "src/store.rs",
        right: "id.sequence == session.sequence",
        wrong: "false",
        test: "task_3_5_a_retry_applies_once_even_on_a_new_leader",
        symptom: "a retry applied twice",
    },
    Mistake {
        name: "sessions that stay behind",
        file: "src/shard.rs",
        right: "self.store.sessions.clone()",
        wrong: "BTreeMap::new()",
        test: "task_4_5_a_retry_applies_once_across_a_move",
        symptom: "the sessions did not move with the range",
    },
    Mistake {
        name: "a source that keeps serving",
        file: "src/shard.rs",
        right: "self.table.assign(&plan.range, &plan.to);",
        wrong: "",
        test: "task_4_4_the_source_stops_serving_a_released_range",
        symptom: "the source still serves a released range",
    },
    Mistake {
        name: "a release that forgets its number",
        file: "src/shard.rs",
        right: "self.last_move = plan.number;",
        wrong: "",
        test: "task_4_4_a_late_release_leaves_the_newer_parcel",
        symptom: "a late release replaced the only copy",
    },
    Mistake {
        name: "a release that returns any parcel",
        file: "src/shard.rs",
        right: "parcel.plan == plan",
        wrong: "true",
        test: "task_4_4_each_move_gets_its_own_parcel",
        symptom: "the second move got the parcel of the first",
    },
];

impl Mistake {
    /// Returns a copy of the solution that makes this mistake.
    pub(super) fn apply(&self, solution: &Project) -> Outcome<Project> {
        let mut project = solution.clone();
        match project.files.get_mut(Path::new(self.file)) {
            Some(text) if text.matches(self.right).count() == 1 => {
                *text = text.replace(self.right, self.wrong)
            }
            _ => {
                return Err(format!(
                    "{} must contain `{}` once; update {}",
                    self.file,
                    self.right,
                    file!()
                ));
            }
        }
        Ok(project)
    }
}
