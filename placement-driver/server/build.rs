//! Renders every runbook as HTML, into a table of names and pages that the console embeds.

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd, html};
use std::error::Error;
use std::fmt::Write;
use std::path::Path;
use std::{env, fs};

const RUNBOOKS: &str = "../../docs/operate/runbooks";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={RUNBOOKS}");
    let mut files = fs::read_dir(RUNBOOKS)?.collect::<Result<Vec<_>, _>>()?;
    files.sort_by_key(fs::DirEntry::file_name);
    let mut table = String::from("&[\n");
    for file in files {
        if let Some(name) = file.file_name().to_string_lossy().strip_suffix(".md") {
            writeln!(
                table,
                "({name:?}, {:?}),",
                render(name, &fs::read_to_string(file.path())?)
            )?;
        }
    }
    table.push(']');
    Ok(fs::write(
        Path::new(&env::var("OUT_DIR")?).join("runbooks.rs"),
        table,
    )?)
}

/// PD serves no other page of the manual, so a link to one becomes the path of that page.
fn render(name: &str, markdown: &str) -> String {
    let mut events = Vec::new();
    let mut manual_page = None;
    for mut event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
        match &mut event {
            Event::Start(Tag::Link { dest_url, .. }) if dest_url.starts_with("../") => {
                manual_page = Some(match dest_url.strip_prefix("../../") {
                    Some(path) => path.to_owned(),
                    None => dest_url.replacen("../", "operate/", 1),
                });
                continue;
            }
            Event::Start(Tag::Link { dest_url, .. }) => {
                // The headings have no ids, so a link opens the top of its page.
                *dest_url = dest_url
                    .split(".md")
                    .next()
                    .unwrap_or_default()
                    .to_owned()
                    .into();
            }
            Event::End(TagEnd::Link) => {
                if let Some(path) = manual_page.take() {
                    event = Event::Text(format!(" (in the manual: {path})").into());
                }
            }
            _ => {}
        }
        events.push(event);
    }
    let mut body = String::new();
    html::push_html(&mut body, events.into_iter());
    format!(
        r#"<!DOCTYPE html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>yadkv runbook: {name}</title>
<link rel="icon" href="data:,">
<link rel="stylesheet" href="../console.css">
<article class="runbook">
{body}</article>
</html>
"#
    )
}
