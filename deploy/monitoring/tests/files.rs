//! Tests that the generated files are current and that the dashboards are well formed.

use std::collections::BTreeSet;
use yadkv_monitoring::dashboards::{self, PANELS_MAX};
use yadkv_monitoring::grafana::{Panel, WIDTH};
use yadkv_monitoring::{files, root};

#[test]
fn the_generated_files_are_current() {
    for file in files().unwrap() {
        let there = std::fs::read_to_string(root().join(&file.path)).unwrap_or_default();
        assert!(
            there == file.text,
            "{} is not up to date: run `cargo run -p yadkv-monitoring`, and commit what it writes",
            file.path
        );
    }
    let generated: BTreeSet<String> = files().unwrap().into_iter().map(|file| file.path).collect();
    for entry in std::fs::read_dir(root().join(dashboards::FOLDER)).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let path = format!("{}/{name}", dashboards::FOLDER);
        assert!(
            generated.contains(&path),
            "{path} is not generated: remove it"
        );
    }
}

fn complaints(panels: &[Panel]) -> Vec<String> {
    let mut found = Vec::new();
    let mut titles = BTreeSet::new();
    for (number, panel) in panels.iter().enumerate() {
        let (title, place) = (panel.title, panel.grid_pos);
        if !title.ends_with('?') || !titles.insert(title) {
            found.push(format!("{title}: is not a unique question"));
        }
        if panel.description.is_empty() || panel.targets.is_empty() {
            found.push(format!("{title}: lacks a description or a query"));
        }
        if place.x + place.w > WIDTH || place.w == 0 || place.h == 0 {
            found.push(format!("{title}: is outside"));
        }
        for other in &panels[..number] {
            let over = other.grid_pos;
            let beside = place.x + place.w <= over.x || over.x + over.w <= place.x;
            let below = place.y + place.h <= over.y || over.y + over.h <= place.y;
            if !beside && !below {
                found.push(format!("{title}: overlaps {}", other.title));
            }
        }
    }
    found
}

#[test]
fn panels_are_few_documented_and_do_not_overlap() {
    for dashboard in dashboards::all() {
        let count = dashboard.panels.len();
        assert!(
            (6..=PANELS_MAX).contains(&count),
            "{}: {count}",
            dashboard.uid
        );
        assert_eq!(complaints(&dashboard.panels), [""; 0], "{}", dashboard.uid);
    }
    let mut panels = dashboards::overview::dashboard().panels;
    panels[1].title = "Leaders";
    panels[2].grid_pos.x -= 1;
    panels[3].grid_pos.x = WIDTH;
    let found = complaints(&panels).join("\n");
    for sign in ["not a unique question", "overlaps", "outside"] {
        assert!(found.contains(sign), "{sign}: {found}");
    }
}
