//! The comments that make one Rust source both solution and exercise.
//!
//! | marker | meaning |
//! |---|---|
//! | `// FILE OF STEP 2` | The file exists from step 2 on. |
//! | `// STEP 2` to `// END STEP` | The lines exist from step 2 on. |
//! | `// TASK 2.3: title` to `// END TASK` | The lines are blank in step 2, and complete afterwards. |
//!
//! A marker has its own line, and blocks do not nest. A task's number has one digit, so that no
//! test filter such as `task_2_1` selects another task.

use super::{Outcome, parse_step};

/// The environment variable that holds the number of solved tasks for [`Tasks::Switched`].
pub(super) const SOLVED_TASKS: &str = "MINIKV_SOLVED_TASKS";

const ALLOW_UNUSED: &str = "\n// The blank tasks leave names unused. Remove this when you have solved them.\n\
                            #![allow(dead_code, unused_imports, unused_variables)]";

/// What becomes of the tasks of the chosen step.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Tasks {
    Blank,
    /// Each task is blank or solved according to [`SOLVED_TASKS`], so that one build can play a
    /// learner at every point of the step.
    Switched,
}

enum Line<'a> {
    Code,
    File {
        step: usize,
    },
    Step {
        step: usize,
    },
    Task {
        step: usize,
        number: u8,
        title: &'a str,
    },
    EndStep,
    EndTask,
}

fn parse(line: &str) -> Outcome<Line<'_>> {
    let line = line.trim();
    if let Some(step) = line.strip_prefix("// FILE OF STEP") {
        return Ok(Line::File {
            step: parse_step(step.trim())?,
        });
    }
    if let Some(step) = line.strip_prefix("// STEP") {
        return Ok(Line::Step {
            step: parse_step(step.trim())?,
        });
    }
    if let Some(task) = line.strip_prefix("// TASK") {
        let form = "expected `// TASK 2.3: title`, without quotes, braces or backslashes";
        let (name, title) = task.split_once(": ").ok_or(form)?;
        let (step, number) = name.trim().split_once('.').ok_or(form)?;
        let Ok(number @ 1..=9) = number.parse() else {
            return Err("a task's number is from 1 to 9".into());
        };
        if title.contains(['"', '{', '}', '\\']) {
            return Err(form.into());
        }
        return Ok(Line::Task {
            step: parse_step(step)?,
            number,
            title,
        });
    }
    Ok(match line {
        "// END STEP" => Line::EndStep,
        "// END TASK" => Line::EndTask,
        _ => Line::Code,
    })
}

/// Returns the numbers of a step's tasks in a source.
pub(super) fn task_numbers(source: &str, chosen: usize) -> impl Iterator<Item = u8> {
    source.lines().filter_map(move |line| match parse(line) {
        Ok(Line::Task { step, number, .. }) if step == chosen => Some(number),
        // `render` reports malformed markers.
        _ => None,
    })
}

#[derive(Clone, Copy, PartialEq)]
enum Inside {
    Nothing,
    Step,
    Task,
}

/// Returns a source as it is in a step, or `None` if it belongs to a later one.
pub(super) fn render(source: &str, chosen: usize, tasks: Tasks) -> Outcome<Option<String>> {
    let mut output = Vec::new();
    let mut inside = Inside::Nothing;
    let mut is_hidden = false;
    let mut has_blanks = false;
    for (position, line) in (1..).zip(source.lines()) {
        match parse(line).map_err(|error| format!("line {position}: {error}"))? {
            Line::Code if is_hidden => {}
            Line::Code => output.push(line.to_owned()),
            Line::File { step } if inside == Inside::Nothing => {
                if step > chosen {
                    return Ok(None);
                }
            }
            Line::Step { step } if inside == Inside::Nothing => {
                inside = Inside::Step;
                is_hidden = step > chosen;
            }
            Line::Task {
                step,
                number,
                title,
            } if inside == Inside::Nothing => {
                inside = Inside::Task;
                let indent = &line[..line.len() - line.trim_start().len()];
                let blank = format!("todo!(\"Task {step}.{number}: {title}\")");
                if step == chosen && tasks == Tasks::Switched {
                    let variable = format!("std::env::var({SOLVED_TASKS:?})");
                    let is_blank = format!("{variable}.is_ok_and(|n| n.as_str() < \"{number}\")");
                    output.push(format!("{indent}if {is_blank} {{ {blank} }}"));
                } else if step >= chosen {
                    output.push(format!("{indent}{blank}"));
                    is_hidden = true;
                    has_blanks = true;
                }
            }
            Line::EndStep if inside == Inside::Step => {
                inside = Inside::Nothing;
                is_hidden = false;
            }
            Line::EndTask if inside == Inside::Task => {
                inside = Inside::Nothing;
                is_hidden = false;
            }
            _ => {
                return Err(format!(
                    "line {position}: `{}` is out of place",
                    line.trim()
                ));
            }
        }
    }
    if inside != Inside::Nothing {
        return Err("the last block has no end".into());
    }
    if has_blanks {
        let doc_lines = output
            .iter()
            .take_while(|line| line.starts_with("//!"))
            .count();
        output.insert(doc_lines, ALLOW_UNUSED.to_owned());
    }
    Ok(Some(output.join("\n") + "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_sources_keep_the_right_lines_and_need_every_marker() {
        for seed in 0..500 {
            let mut random = fastrand::Rng::with_seed(seed);
            let chosen = random.usize(1..=4);
            let mut source = vec!["//! Doc.".to_owned()];
            let mut expected = source.clone();
            for block in 0..random.usize(..10) {
                let step = random.usize(1..=4);
                let indent = " ".repeat(random.usize(..9));
                let code: Vec<_> = (0..random.usize(..4))
                    .map(|line| format!("{indent}é({block}, {line});"))
                    .collect();
                match random.u8(..3) {
                    0 => {
                        source.extend(code.clone());
                        expected.extend(code);
                    }
                    1 => {
                        source.push(format!("{indent}// STEP {step}"));
                        source.extend(code.clone());
                        source.push(format!("{indent}// END STEP"));
                        if step <= chosen {
                            expected.extend(code);
                        }
                    }
                    _ => {
                        source.push(format!("{indent}// TASK {step}.3: do: it"));
                        source.extend(code.clone());
                        source.push(format!("{indent}// END TASK"));
                        if step < chosen {
                            expected.extend(code);
                        } else {
                            expected.push(format!("{indent}todo!(\"Task {step}.3: do: it\")"));
                        }
                    }
                }
            }
            if expected.iter().any(|line| line.contains("todo!")) {
                expected.insert(1, ALLOW_UNUSED.to_owned());
            }
            let newline = if random.bool() { "\n" } else { "\r\n" };
            let rendered = render(&source.join(newline), chosen, Tasks::Blank);
            assert_eq!(
                rendered,
                Ok(Some(expected.join("\n") + "\n")),
                "seed {seed}"
            );

            for marker in (0..source.len()).filter(|line| source[*line].contains("// ")) {
                let mut broken = source.clone();
                broken.remove(marker);
                assert!(
                    render(&broken.join(newline), chosen, Tasks::Blank).is_err(),
                    "seed {seed}, without line {marker}"
                );
            }
        }
    }

    #[test]
    fn a_file_appears_with_its_step() {
        let source = "a\n// FILE OF STEP 2\nb\n";
        assert_eq!(render(source, 1, Tasks::Blank), Ok(None));
        assert_eq!(render(source, 2, Tasks::Blank), Ok(Some("a\nb\n".into())));
    }

    #[test]
    fn a_malformed_marker_is_reported_with_its_line() {
        for marker in [
            "STEP",
            "STEP 5",
            "FILE OF STEP 0",
            "TASK 1.1",
            "TASK 1: a",
            "TASK 1.10: a",
            "TASK 1.1: {a}",
        ] {
            let result = render(&format!("a\n// {marker}\n"), 1, Tasks::Blank);
            assert!(
                result.is_err_and(|error| error.starts_with("line 2: ")),
                "{marker}"
            );
        }
    }
}
