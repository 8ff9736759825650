//! Finds dependency cycles between the files and folders of a crate.
//!
//! Every path from one module to another is an edge between the two entries that contain them in
//! their closest common folder. So `txn::commit` using `region::latch` is an edge from `txn` to
//! `region`, and the entries of each folder must form an acyclic graph.
//!
//! A folder's own module is not one of its entries: it declares its children, and they may use its
//! types. Test modules do not count, and re-exports of a parent are not followed.

use super::Source;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use syn::visit::{self, Visit};

/// A module's path within its crate. The crate root is empty.
type Module = Vec<String>;

/// The edges between siblings, each with the module dependencies that cause it.
type Graph = BTreeMap<Module, BTreeMap<Module, Vec<String>>>;

pub(super) fn check(sources: &[Source], complaints: &mut Vec<String>) {
    let mut crates: BTreeMap<&str, BTreeMap<Module, &Source>> = BTreeMap::new();
    for source in sources {
        if let Some((folder, module)) = locate(&source.path) {
            let modules = crates.entry(folder).or_default();
            modules.entry(module).or_insert(source);
        }
    }
    for (folder, modules) in crates {
        let graph = graph(&modules);
        for cycle in cycles(&graph) {
            complaints.push(format!(
                "{folder}: dependency cycle; move the shared items into a module below it:{}",
                describe(&graph, &cycle)
            ));
        }
    }
}

/// Returns the folder of a source's crate, and its module.
fn locate(path: &Path) -> Option<(&str, Module)> {
    let (folder, file) = path.to_str()?.split_once("/src/")?;
    let module = file.strip_suffix(".rs")?;
    Some(match module.strip_suffix("/mod").unwrap_or(module) {
        "lib" | "main" => (folder, Module::new()),
        module => (folder, module.split('/').map(String::from).collect()),
    })
}

fn graph(modules: &BTreeMap<Module, &Source>) -> Graph {
    let mut graph = Graph::new();
    let mut test_modules: Vec<Module> = Vec::new();
    // A parent sorts before its children, so its test modules are known in time.
    for (module, source) in modules {
        if test_modules.iter().any(|tests| module.starts_with(tests)) {
            continue;
        }
        let mut visitor = Dependencies {
            module,
            modules,
            test_modules: &mut test_modules,
            found: BTreeSet::new(),
        };
        // The compiler reports syntax errors.
        if let Ok(file) = syn::parse_file(&source.text) {
            visitor.visit_file(&file);
        }
        for used in visitor.found {
            if let Some(depth) = module.iter().zip(&used).position(|(a, b)| a != b) {
                let edges = graph.entry(module[..=depth].to_vec()).or_default();
                let causes = edges.entry(used[..=depth].to_vec()).or_default();
                causes.push(format!("{} uses {}", module.join("::"), used.join("::")));
            }
        }
    }
    graph
}

/// Collects the modules of the same crate that one module names.
struct Dependencies<'a> {
    module: &'a Module,
    modules: &'a BTreeMap<Module, &'a Source>,
    test_modules: &'a mut Vec<Module>,
    found: BTreeSet<Module>,
}

impl Dependencies<'_> {
    /// A path that starts with neither `crate` nor `super` resolves to this module or one of its
    /// children, which makes no edge.
    fn add_path(&mut self, path: &[String]) {
        let mut resolved = self.module.clone();
        for segment in path {
            match segment.as_str() {
                "crate" => resolved.clear(),
                "super" => drop(resolved.pop()),
                "self" => {}
                _ => resolved.push(segment.clone()),
            }
        }
        while !resolved.is_empty() && !self.modules.contains_key(&resolved) {
            resolved.pop();
        }
        self.found.insert(resolved);
    }

    fn add_use_tree(&mut self, prefix: &[String], tree: &syn::UseTree) {
        let with = |name: &syn::Ident| [prefix, &[name.to_string()]].concat();
        match tree {
            syn::UseTree::Path(path) => self.add_use_tree(&with(&path.ident), &path.tree),
            syn::UseTree::Group(group) => {
                for tree in &group.items {
                    self.add_use_tree(prefix, tree);
                }
            }
            syn::UseTree::Name(syn::UseName { ident })
            | syn::UseTree::Rename(syn::UseRename { ident, .. }) => self.add_path(&with(ident)),
            syn::UseTree::Glob(_) => self.add_path(prefix),
        }
    }
}

impl<'ast> Visit<'ast> for Dependencies<'_> {
    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        if !is_test_only(&item.attrs) {
            self.add_use_tree(&[], &item.tree);
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let names = path.segments.iter().map(|part| part.ident.to_string());
        self.add_path(&names.collect::<Vec<_>>());
        visit::visit_path(self, path);
    }

    /// Skips inline modules, whose relative paths have another base.
    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        if is_test_only(&item.attrs) {
            let module = [&self.module[..], &[item.ident.to_string()]].concat();
            self.test_modules.push(module);
        }
    }
}

fn is_test_only(attributes: &[syn::Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        let condition = attribute.parse_args::<syn::Path>();
        attribute.path().is_ident("cfg") && condition.is_ok_and(|path| path.is_ident("test"))
    })
}

/// Returns the strongly connected components that have more than one node.
fn cycles(graph: &Graph) -> BTreeSet<BTreeSet<&Module>> {
    let component = |module| {
        let mut members = reachable(graph, module);
        members.retain(|other| reachable(graph, other).contains(module));
        members
    };
    let components = graph.keys().map(component);
    components.filter(|members| members.len() > 1).collect()
}

fn reachable<'a>(graph: &'a Graph, start: &Module) -> BTreeSet<&'a Module> {
    let successors = |module: &Module| graph.get(module).into_iter().flat_map(BTreeMap::keys);
    let mut reached = BTreeSet::new();
    let mut pending: Vec<&Module> = successors(start).collect();
    while let Some(module) = pending.pop() {
        if reached.insert(module) {
            pending.extend(successors(module));
        }
    }
    reached
}

/// Lists the causes of a cycle, one line for each edge.
fn describe(graph: &Graph, cycle: &BTreeSet<&Module>) -> String {
    let edges = cycle.iter().flat_map(|module| &graph[*module]);
    let inside = edges.filter(|(used, _)| cycle.contains(used));
    let lines = inside.map(|(_, causes)| ["\n  ", &causes.join(", ")].concat());
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints(files: &[(&str, &str)]) -> Vec<String> {
        let source = |(path, text): &(&str, &str)| Source {
            path: format!("x/src/{path}").into(),
            text: (*text).into(),
        };
        let sources: Vec<_> = files.iter().map(source).collect();
        let mut complaints = Vec::new();
        check(&sources, &mut complaints);
        complaints
    }

    #[test]
    fn every_form_of_path_is_an_edge() {
        for text in [
            "use crate::b::c::Thing;",
            "pub use super::b::{c::Thing};",
            "fn a() { crate::b::c::call() }",
        ] {
            let found = complaints(&[
                ("a.rs", text),
                ("b/mod.rs", "mod c;"),
                ("b/c.rs", "use crate::a;"),
            ]);
            assert_eq!(found.len(), 1, "{text}: {found:?}");
            let edges = "\n  a uses b::c\n  b::c uses a";
            assert!(found[0].ends_with(edges), "{found:?}");
        }
    }

    #[test]
    fn folders_can_form_a_cycle_although_their_files_do_not() {
        let found = complaints(&[
            ("a/high.rs", "use crate::b::low::Thing;"),
            ("a/low.rs", ""),
            ("b/high.rs", "use crate::a::low::Thing;"),
            ("b/low.rs", ""),
        ]);
        assert_eq!(found.len(), 1, "{found:?}");
    }

    #[test]
    fn children_may_use_their_parent_but_not_form_a_cycle() {
        let parent = ("b/mod.rs", "mod c; mod d; use c::Thing;");
        let child = ("b/c.rs", "use super::{Parent, d};");
        assert_eq!(complaints(&[parent, child, ("b/d.rs", "")]), [""; 0]);
        let sibling = ("b/d.rs", "use super::c::Thing;");
        assert_eq!(complaints(&[parent, child, sibling]).len(), 1);
    }

    #[test]
    fn tests_and_other_crates_do_not_count() {
        let found = complaints(&[
            ("a/mod.rs", "use b::Thing; #[cfg(test)] mod tests;"),
            ("a/c.rs", "#[cfg(test)] mod tests { use crate::b; }"),
            ("a/tests.rs", "use crate::b;"),
            ("b.rs", "use crate::a::Thing;"),
        ]);
        assert_eq!(found, [""; 0]);
    }
}
