//! Runs the golden scripts in `tests/scenarios` against a whole PD cluster.

use crate::script::Script;

#[test]
fn scenarios() {
    let mut paths: Vec<_> = std::fs::read_dir("tests/scenarios")
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    paths.sort();
    assert!(!paths.is_empty());
    for path in paths {
        goldenscript::run(&mut Script::default(), &path)
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}
