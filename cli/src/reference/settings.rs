//! Generates the configuration reference from the servers' `Config` types: their doc comments, their
//! defaults, and the lists of the settings that can change online.

use super::page;
use serde::Serialize;
use std::collections::BTreeMap;
use syn::{Expr, ExprLit, Field, Fields, Item, Lit, Type};
use yadkv_settings::live::{Changeable, flatten};

const INTRODUCTION: &str = "\
# Configuration

A server reads a TOML file (`--config FILE`) and then applies each `--set section.name=value`. It rejects unknown names
and values that are out of range. Sizes look like `64MiB` and durations like `10s`. `--print-default-config` prints the
defaults, and `yadkv ctl config` shows the settings of a running cluster. It can [change](../operate/upgrade.md#changing-settings)
those that are marked as online, and the others need a restart.
";

/// The settings whose default depends on the cores or the memory, and would make the page differ between
/// machines. Their doc comments give the rule.
const BY_MACHINE: &[&str] = &[
    "backup.tasks",
    "store.apply_threads",
    "store.background_rate",
    "store.compaction_threads",
    "store.memory",
    "store.network_threads",
    "store.read_threads",
    "store.scan_threads",
    "store.workers",
];

/// The cells of a setting that come from the server's values rather than from its source text.
struct Facts {
    default: String,
    is_online: bool,
}

/// Returns the facts of each setting by its name.
fn facts<C: Default + Serialize>(changeable: &[Changeable<C>]) -> BTreeMap<String, Facts> {
    let mut facts = BTreeMap::new();
    for (name, value) in flatten(&C::default()).unwrap() {
        let default = match value.to_string().trim_matches('"') {
            _ if BY_MACHINE.contains(&name.as_str()) => "by machine".to_owned(),
            "" | "[]" | "{}" => "empty".to_owned(),
            text => format!("`{text}`"),
        };
        let is_online = changeable.iter().any(|setting| setting.name == name);
        facts.insert(name, Facts { default, is_online });
    }
    facts
}

/// Drops the parts of a paragraph that only state the default, which has its own column.
fn without_default(paragraph: &str) -> String {
    // A comma starts an explanation, and inline code can name another setting that supplies the value.
    let is_bare_default = |clause: &str| {
        clause.to_lowercase().starts_with("default ")
            && !clause.contains(", ")
            && !clause.contains('`')
    };
    let mut sentences = Vec::new();
    for sentence in paragraph.trim_end_matches('.').split(". ") {
        let sentence = sentence.replace(", range ", "; range ");
        let clauses: Vec<&str> = sentence
            .split("; ")
            .filter(|clause| !is_bare_default(clause))
            .collect();
        let rest = clauses.join("; ");
        let mut letters = rest.chars();
        if let Some(first) = letters.next() {
            sentences.push(format!("{}{}.", first.to_uppercase(), letters.as_str()));
        }
    }
    sentences.join(" ")
}

/// Returns the fields of a struct that one of the files declares. The first file that has it wins.
fn fields(files: &[&str], name: &str) -> Fields {
    let mut items = files.iter().flat_map(|file| {
        let source = std::fs::read_to_string(page::repository(file)).unwrap();
        syn::parse_file(&source).unwrap().items
    });
    let found = items.find_map(|item| match item {
        Item::Struct(item) if item.ident == name => Some(item.fields),
        _ => None,
    });
    found.unwrap_or_else(|| panic!("{files:?} have no struct {name}"))
}

fn doc_comment(field: &Field) -> String {
    let values = field
        .attrs
        .iter()
        .filter_map(|attribute| attribute.meta.require_name_value().ok());
    let lines = values.filter_map(|attribute| match &attribute.value {
        Expr::Lit(ExprLit {
            lit: Lit::Str(line),
            ..
        }) => Some(line.value()),
        _ => None,
    });
    lines.collect()
}

fn table(section: &str, fields: &Fields, facts: &BTreeMap<String, Facts>) -> String {
    let rows = fields.iter().map(|field| {
        let name = format!("{section}.{}", field.ident.as_ref().unwrap());
        let mut meaning = page::paragraph(&doc_comment(field));
        if !BY_MACHINE.contains(&name.as_str()) {
            meaning = without_default(&meaning);
        }
        assert!(!meaning.is_empty(), "add a doc comment to {name}");
        let setting = &facts[&name];
        let online = if setting.is_online { "yes" } else { "no" };
        page::cells(&[&format!("`{name}`"), &setting.default, online, &meaning])
    });
    format!(
        "\n| setting | default | online | meaning |\n|---|---|---|---|\n{}",
        rows.collect::<String>()
    )
}

/// Describes a server's sections, except for `tls`, which the servers share.
fn server(title: &str, files: &[&str], facts: &BTreeMap<String, Facts>) -> String {
    let mut text = format!("\n## {title}\n");
    for section in fields(files, "Config") {
        let name = section.ident.as_ref().unwrap().to_string();
        if let Type::Path(kind) = &section.ty
            && name != "tls"
        {
            text += &format!(
                "\n### {name}\n\n{}\n",
                page::paragraph(&doc_comment(&section))
            );
            text += &table(
                &name,
                &fields(files, &kind.path.get_ident().unwrap().to_string()),
                facts,
            );
        }
    }
    text
}

#[test]
fn only_a_bare_default_is_dropped() {
    assert_eq!(without_default("A tick. Default 1 s."), "A tick.");
    assert_eq!(without_default("A tick; default 1 s."), "A tick.");
    assert_eq!(without_default("Default 4,096; at least 1."), "At least 1.");
    assert_eq!(without_default("Default 3, range 1 to 9."), "Range 1 to 9.");
    let explained = "Default 3 min, or three heartbeats.";
    assert_eq!(without_default(explained), explained);
}

#[test]
fn page_is_current() {
    let pd = facts(yadkv_placement_driver::online::CHANGEABLE);
    let store = facts(yadkv_storage_node::online_config::CHANGEABLE);
    let front = facts::<yadkv_etcd::config::Config>(&[]);
    let text = [
        INTRODUCTION,
        &server(
            "Placement driver",
            &[
                "placement-driver/server/src/config.rs",
                "placement-driver/core/src/config.rs",
            ],
            &pd,
        ),
        &server("Store", &["storage-node/server/src/config.rs"], &store),
        &server("etcd front", &["layers/etcd/server/src/config.rs"], &front),
        "\n## TLS on all servers\n",
        &table(
            "tls",
            &fields(&["common/tls/src/settings.rs"], "Settings"),
            &store,
        ),
    ];
    page::check("docs/reference/configuration.md", &text.concat());
}
