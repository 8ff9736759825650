//! The classic mistakes, each of which the tests of its own task must catch.
//!
//! One build has all of them, and [`CHOSEN_MISTAKE`] switches one on, so a further mistake costs
//! only the run of its test.

use super::Outcome;
use super::project::Project;
use std::cmp::Reverse;
use std::ops::Range;

/// The environment variable that holds the name of the mistake to make.
pub(super) const CHOSEN_MISTAKE: &str = "MINIKV_MISTAKE";

pub(super) struct Mistake {
    pub(super) name: &'static str,
    /// The task whose solution has `right`.
    task: &'static str,
    /// An expression that occurs once in the task's solution.
    right: &'static str,
    /// The contents of a block of the same type.
    wrong: &'static str,
    pub(super) test: &'static str,
    /// Text that the failing test must print.
    pub(super) symptom: &'static str,
}

pub(super) const MISTAKES: &[Mistake] = &[
    Mistake {
        name: "a scan that ignores its limit",
        task: "1.2",
        right: "self.scan(range, *limit)",
        wrong: "self.scan(range, u32::MAX)",
        test: "task_1_2_a_request_concerns_only_its_own_keys",
        symptom: "the scan lost its limit",
    },
    Mistake {
        name: "a service that turns no value into an empty one",
        task: "1.3",
        right: "proto::GetResponse { value }",
        wrong: "proto::GetResponse { value: Some(value.unwrap_or_default()) }",
        test: "task_1_3_the_service_passes_on_every_field",
        symptom: "the service changed the backend's answer",
    },
    Mistake {
        name: "a client that turns no end into an empty one",
        task: "1.4",
        right: "range.end",
        wrong: "Some(range.end.unwrap_or_default())",
        test: "task_1_4_requests_replies_and_errors_cross_the_network",
        symptom: "the request changed on its way",
    },
    Mistake {
        name: "a vote that is not repeated",
        task: "2.2",
        right: "self.voted_for.is_some_and(|chosen| chosen != candidate)",
        wrong: "self.voted_for.is_some()",
        test: "task_2_2_a_repeated_request_gets_the_same_answer",
        symptom: "should get the vote each time",
    },
    Mistake {
        name: "a vote for a candidate that is behind",
        task: "2.2",
        right: "(self.log.last_term(), self.log.last_index())",
        wrong: "(0, 0)",
        test: "task_2_7_logs_agree_on_a_faulty_network",
        symptom: "committed entry lost",
    },
    Mistake {
        name: "a majority of three in every group",
        task: "2.3",
        right: "self.majority()",
        wrong: "3",
        test: "task_2_3_the_majority_depends_on_the_group",
        symptom: "and a majority is 2",
    },
    Mistake {
        name: "a proposal with the last entry's term",
        task: "2.4",
        right: "self.term",
        wrong: "self.log.last_term()",
        test: "task_2_4_each_proposal_gets_the_next_index_and_the_current_term",
        symptom: "a new entry has the leader's term",
    },
    Mistake {
        name: "a follower that keeps a conflicting entry of a newer term",
        task: "2.5",
        right: "self.log.term_at(index) != Some(entry.term)",
        wrong: "self.log.term_at(index) < Some(entry.term)",
        test: "task_2_5_a_conflict_may_have_an_older_or_a_newer_term",
        symptom: "should replace those of term 4",
    },
    Mistake {
        name: "committing an older term's entry by counting",
        task: "2.6",
        right: "self.log.term_at(index) == Some(self.term)",
        wrong: "true",
        test: "task_2_6_an_older_terms_entry_is_not_committed_by_counting",
        symptom: "committed an older term's entry by counting",
    },
    Mistake {
        name: "a rejection that leads back over confirmed entries",
        task: "2.7",
        right: "retry_from.max(progress.matched + 1)",
        wrong: "retry_from",
        test: "task_2_7_late_and_repeated_answers_change_nothing",
        symptom: "a late rejection led back",
    },
    Mistake {
        name: "an unpersisted vote",
        task: "2.8",
        right: "durable.voted_for",
        wrong: "None",
        test: "task_2_8_a_vote_survives_a_restart",
        symptom: "voted twice in term 1",
    },
    Mistake {
        name: "a client that waits at the wrong index",
        task: "3.1",
        right: "self.waiting.insert(index, Waiting { ticket, term })",
        wrong: "self.waiting.insert(index - 1, Waiting { ticket, term })",
        test: "task_3_1_each_client_waits_for_its_own_entry",
        symptom: "should wait with its entry's index",
    },
    Mistake {
        name: "an entry that is compared with the current term",
        task: "3.2",
        right: "waiting.term",
        wrong: "self.raft.term",
        test: "task_3_2_each_client_is_answered_once_its_entry_commits",
        symptom: "still has the term in which it was proposed",
    },
    Mistake {
        name: "a read from a deposed leader",
        task: "3.3",
        right: "self.propose(ticket, request)",
        wrong: "if !self.raft.is_leader() { return Err(Error::NotLeader); }
            self.answer(ticket, self.machine.read(&request));
            Ok(())",
        test: "task_3_3_a_deposed_leader_serves_no_stale_read",
        symptom: "stale read: the deposed leader",
    },
    Mistake {
        name: "a client that never returns to node 1",
        task: "3.4",
        right: "*node % GROUP_SIZE + 1",
        wrong: "GROUP_SIZE.min(*node + 1)",
        test: "task_3_4_the_client_follows_every_change_of_leader",
        symptom: "n1 leads after 0 failed attempts",
    },
    Mistake {
        name: "a retry that applies twice",
        task: "3.5",
        right: "id.sequence == session.sequence",
        wrong: "false",
        test: "task_3_5_a_retry_applies_once_even_on_a_new_leader",
        symptom: "a retry applied twice",
    },
    Mistake {
        name: "a session that answers only one retry",
        task: "3.5",
        right: "session.previous.clone()",
        wrong: "self.sessions.get_mut(&id.client).and_then(|session| session.previous.take())",
        test: "task_3_5_every_retry_gets_the_original_answer",
        symptom: "retry 2 of write 4 should get the original answer",
    },
    Mistake {
        name: "a controller that finishes any earlier move",
        task: "4.2",
        right: "plan.number == number",
        wrong: "plan.number <= number",
        test: "task_4_2_only_a_new_move_takes_a_number",
        symptom: "finishing move 2 ended move 1",
    },
    Mistake {
        name: "sessions that stay behind",
        task: "4.4",
        right: "self.store.sessions.clone()",
        wrong: "BTreeMap::new()",
        test: "task_4_4_a_parcel_takes_the_pairs_and_copies_the_sessions",
        symptom: "the sessions did not move with the range",
    },
    Mistake {
        name: "a source that keeps serving",
        task: "4.4",
        right: "self.table.assign(&plan.range, &plan.to)",
        wrong: "",
        test: "task_4_4_the_source_stops_serving_a_released_range",
        symptom: "the source still serves a released range",
    },
    Mistake {
        name: "a release that forgets its number",
        task: "4.4",
        right: "self.last_move = plan.number",
        wrong: "",
        test: "task_4_4_a_late_release_leaves_the_newer_parcel",
        symptom: "a late release replaced the only copy",
    },
    Mistake {
        name: "a release that counts moves",
        task: "4.4",
        right: "self.last_move = plan.number",
        wrong: "self.last_move += 1",
        test: "task_4_4_a_late_release_leaves_the_newer_parcel",
        symptom: "a late release replaced the only copy",
    },
    Mistake {
        name: "a release that returns any parcel",
        task: "4.4",
        right: "parcel.plan == plan",
        wrong: "true",
        test: "task_4_4_each_move_gets_its_own_parcel",
        symptom: "the second move got the parcel of the first",
    },
    Mistake {
        name: "a release that knows a move by its range",
        task: "4.4",
        right: "parcel.plan == plan",
        wrong: "parcel.plan.range == plan.range",
        test: "task_4_4_the_same_range_can_be_released_again",
        symptom: "move 3 got the parcel of move 1",
    },
    Mistake {
        name: "a release that answers only one retry",
        task: "4.4",
        right: "Ok(parcel.clone())",
        wrong: "self.released.take().ok_or(Error::WrongGroup)",
        test: "task_4_4_every_retry_gets_the_same_parcel",
        symptom: "retry 2 did not get the parcel",
    },
    Mistake {
        name: "an install that counts moves",
        task: "4.5",
        right: "self.last_move = parcel.plan.number",
        wrong: "self.last_move += 1",
        test: "task_4_5_a_group_that_has_missed_moves_installs_each_parcel_once",
        symptom: "a write was lost when move 3 arrived again",
    },
    Mistake {
        name: "a move that always starts at the first group",
        task: "4.6",
        right: "&plan.from",
        wrong: "crate::table::FIRST_GROUP",
        test: "task_4_6_ranges_move_between_any_groups_while_replies_are_lost",
        symptom: "and this is the answer of",
    },
    Mistake {
        name: "a client that gives up after one redirect",
        task: "4.7",
        right: "0..MAX_REDIRECTS",
        wrong: "0..2",
        test: "task_4_7_a_request_outlasts_a_slow_move",
        symptom: "the move to c ends after 2 pauses",
    },
    Mistake {
        name: "a scan that asks each group for the whole limit",
        task: "4.8",
        right: "limit - pairs.len() as u32",
        wrong: "limit",
        test: "task_4_8_the_limit_applies_to_the_whole_scan",
        symptom: "should return the first 3 pairs",
    },
];

impl Mistake {
    /// Returns the filter that selects the tests of the mistake's task.
    pub(super) fn own_tests(&self) -> String {
        format!("task_{}_", self.task.replace('.', "_"))
    }

    /// Returns the places of `right` within the task's blocks in a source.
    fn places(&self, source: &str) -> Vec<Range<usize>> {
        let mut places = Vec::new();
        for (start, _) in source.match_indices(&format!("// TASK {}:", self.task)) {
            let block = source[start..]
                .split("// END TASK")
                .next()
                .unwrap_or_default();
            for (offset, _) in block.match_indices(self.right) {
                places.push(start + offset..start + offset + self.right.len());
            }
        }
        places
    }
}

/// Returns a copy of the marked solution that makes the mistake in [`CHOSEN_MISTAKE`].
pub(super) fn plant(solution: &Project) -> Outcome<Project> {
    for mistake in MISTAKES {
        let sources = solution.files.values();
        if sources.flat_map(|source| mistake.places(source)).count() != 1 {
            return Err(format!(
                "task {} must contain `{}` once; update {}",
                mistake.task,
                mistake.right,
                file!()
            ));
        }
    }
    let mut project = solution.clone();
    for source in project.files.values_mut() {
        let mut insertions = Vec::new();
        for mistake in MISTAKES {
            let Mistake { name, wrong, .. } = mistake;
            let is_chosen = format!("std::env::var({CHOSEN_MISTAKE:?}).as_deref() == Ok({name:?})");
            for place in mistake.places(source) {
                insertions.push((
                    place.start,
                    format!("if {is_chosen} {{ {wrong} }} else {{ "),
                ));
                insertions.push((place.end, " }".to_owned()));
            }
        }
        // Inserting from the end keeps the earlier offsets valid. Mistakes in one expression nest.
        insertions.sort_by_key(|(offset, _)| Reverse(*offset));
        for (offset, text) in insertions {
            source.insert_str(offset, &text);
        }
    }
    Ok(project)
}
