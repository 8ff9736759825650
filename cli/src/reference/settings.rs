//! Generates the configuration reference from the doc comments of the servers' `Config` types.

use super::page;
use syn::{Expr, ExprLit, Field, Fields, Item, Lit, Type};

const INTRODUCTION: &str = "\
# Configuration

A server reads a TOML file (`--config FILE`) and then applies each `--set section.name=value`. It rejects unknown names
and values that are out of range. Sizes look like `64MiB` and durations like `10s`. `--print-default-config` prints the
defaults, and `yadkv ctl config` shows and changes the settings of a running cluster.
";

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

fn table(section: &str, fields: &Fields) -> String {
    let rows = fields.iter().map(|field| {
        let name = format!("{section}.{}", field.ident.as_ref().unwrap());
        page::row(&name, &doc_comment(field))
    });
    format!(
        "\n| setting | meaning |\n|---|---|\n{}",
        rows.collect::<String>()
    )
}

/// Describes a server's sections, except for `tls`, which the servers share.
fn server(title: &str, files: &[&str]) -> String {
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
            );
        }
    }
    text
}

#[test]
fn page_is_current() {
    let text = [
        INTRODUCTION,
        &server(
            "Placement driver",
            &[
                "placement-driver/server/src/config.rs",
                "placement-driver/core/src/config.rs",
            ],
        ),
        &server("Store", &["storage-node/server/src/config.rs"]),
        "\n## TLS on both servers\n",
        &table("tls", &fields(&["common/tls/src/settings.rs"], "Settings")),
    ];
    page::check("docs/reference/configuration.md", &text.concat());
}
