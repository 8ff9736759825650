//! The tests, named by task: `cargo test task_2_3` runs those of task 2.3.

// Some of this is only used by later steps.
#[allow(dead_code)]
mod support;

mod step1;
// STEP 2

mod step2;
// END STEP
// STEP 3

mod step3;
// END STEP
// STEP 4

mod step4;
// END STEP
