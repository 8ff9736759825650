//! Collects the public items of the SDK, including its `proto` module, from their source.
//!
//! The `unreachable_pub` lint ensures that every `pub` item is exported. Signatures are covered by
//! the doc examples, and generated protobuf types by the wire tests.

use crate::released_interface::pins::{self, Names};
use std::fs;
use std::path::Path;
use syn::{Attribute, Fields, Ident, ImplItem, Item, Meta, TraitItem, Type, UseTree, Visibility};

fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

/// Returns whether an item exists only in tests, or with a feature that is not for applications.
fn hides(attribute: &Attribute) -> bool {
    let Meta::List(list) = &attribute.meta else {
        return false;
    };
    let conditions = [
        "test",
        r#"feature = "internal""#,
        r#"feature = "planted-bugs""#,
    ];
    list.path.is_ident("cfg") && conditions.contains(&list.tokens.to_string().as_str())
}

fn imported(tree: &UseTree) -> Vec<&Ident> {
    match tree {
        UseTree::Path(path) => imported(&path.tree),
        UseTree::Name(name) => vec![&name.ident],
        UseTree::Rename(name) => vec![&name.rename],
        UseTree::Group(group) => group.items.iter().flat_map(imported).collect(),
        UseTree::Glob(_) => Vec::new(),
    }
}

/// Returns the names that an item exports from its module.
fn exported(item: &Item) -> Vec<&Ident> {
    let (visibility, names) = match item {
        Item::Const(item) => (&item.vis, vec![&item.ident]),
        Item::Enum(item) => (&item.vis, vec![&item.ident]),
        Item::Fn(item) => (&item.vis, vec![&item.sig.ident]),
        Item::Mod(item) if !item.attrs.iter().any(hides) => (&item.vis, vec![&item.ident]),
        Item::Static(item) => (&item.vis, vec![&item.ident]),
        Item::Struct(item) => (&item.vis, vec![&item.ident]),
        Item::Trait(item) => (&item.vis, vec![&item.ident]),
        Item::Type(item) => (&item.vis, vec![&item.ident]),
        Item::Use(item) if !item.attrs.iter().any(hides) => (&item.vis, imported(&item.tree)),
        _ => return Vec::new(),
    };
    if is_public(visibility) {
        names
    } else {
        Vec::new()
    }
}

fn add_fields(owner: &str, fields: &Fields, is_variant: bool, names: &mut Names) {
    let fields = fields
        .iter()
        .filter(|field| is_variant || is_public(&field.vis));
    names.extend(fields.filter_map(|field| Some(format!("{owner}.{}", field.ident.as_ref()?))));
}

/// Adds the public fields, variants, methods and constants of a type or trait.
fn add_members(item: &Item, names: &mut Names) {
    match item {
        Item::Struct(item) if is_public(&item.vis) => {
            add_fields(&item.ident.to_string(), &item.fields, false, names);
        }
        Item::Enum(item) if is_public(&item.vis) => {
            for variant in &item.variants {
                let name = format!("{}::{}", item.ident, variant.ident);
                add_fields(&name, &variant.fields, true, names);
                names.insert(name);
            }
        }
        Item::Trait(item) if is_public(&item.vis) => {
            names.extend(item.items.iter().filter_map(|member| match member {
                TraitItem::Fn(method) => Some(format!("{}::{}", item.ident, method.sig.ident)),
                _ => None,
            }));
        }
        Item::Impl(item) if !item.attrs.iter().any(hides) => {
            let Type::Path(owner) = &*item.self_ty else {
                return;
            };
            let owner = &owner.path.segments.last().unwrap().ident;
            let members = item.items.iter().filter_map(|member| match member {
                ImplItem::Fn(method)
                    if is_public(&method.vis) && !method.attrs.iter().any(hides) =>
                {
                    Some(&method.sig.ident)
                }
                ImplItem::Const(constant) if is_public(&constant.vis) => Some(&constant.ident),
                _ => None,
            });
            names.extend(members.map(|member| format!("{owner}::{member}")));
        }
        _ => {}
    }
}

fn parse(file: &Path) -> Vec<Item> {
    syn::parse_file(&fs::read_to_string(file).unwrap())
        .unwrap()
        .items
}

/// Adds a module and its children, which are in `folder`. A private module has no `path`.
fn add_module(items: Vec<Item>, folder: &Path, path: Option<&str>, names: &mut Names) {
    for item in items {
        add_members(&item, names);
        if let Some(path) = path {
            names.extend(exported(&item).iter().map(|name| format!("{path}::{name}")));
        }
        if let Item::Mod(child) = item
            && !child.attrs.iter().any(hides)
        {
            let folder = folder.join(child.ident.to_string());
            let items = match child.content {
                Some((_, items)) => items,
                None if folder.join("mod.rs").exists() => parse(&folder.join("mod.rs")),
                None => parse(&folder.with_extension("rs")),
            };
            let path = path.filter(|_| is_public(&child.vis));
            let path = path.map(|path| format!("{path}::{}", child.ident));
            add_module(items, &folder, path.as_deref(), names);
        }
    }
}

fn items_of_crate(folder: &str, path: &str) -> Names {
    let folder = yadkv_test_kit::repository(folder);
    let mut names = Names::new();
    add_module(
        parse(&folder.join("lib.rs")),
        &folder,
        Some(path),
        &mut names,
    );
    names
}

#[test]
fn items() {
    let mut names = items_of_crate("client/src", "yadkv_client");
    // These are the only types without a wire format that the SDK takes from that crate.
    for name in items_of_crate("proto/src", "yadkv_proto") {
        if name.starts_with("KeyRange") || name.starts_with("Moment::") {
            names.insert(name);
        }
    }
    pins::check("sdk-items", &names);
}
