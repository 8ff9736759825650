//! Modules of a crate that need each other in a circle: none of them can be read, or changed, alone.
//!
//! *Life of a check*: every path of a module that leads to another one of its crate (`crate::`, `super::`, `self::`, or
//! the name of a child) → a graph → modules that reach each other. Tests do not count.
//!
//! A module and its children may need each other: they are one type with its methods in several files, or one door to what
//! they hold.
//!
//! *Invariants*: [`KNOWN`] only gets shorter: a circle that is not in it is a complaint, and so is a module in it that is in no
//! circle any more.
//!
//! *Next stop*: [`super::guide`].

use super::Source;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use syn::visit::{self, Visit};

/// Modules that are in a circle, by the folder of their crate.
const KNOWN: &[(&str, &[&str])] = &[(
    "tests/simulation",
    &[
        "calls",
        "check::laws",
        "check::linearizable",
        "check::replicas",
        "check::rests",
        "chronicle",
        "client::insider",
        "client::runtime",
        "client::session",
        "client::work",
        "life",
        "nemesis",
        "nemesis::disks",
        "nemesis::members",
        "nemesis::plan",
        "network",
        "pd",
        "random",
        "run",
        "scheduler",
        "store",
        "store::apply",
        "store::companion",
        "store::read",
        "store::snapshot",
        "store::worker",
        "story",
        "tasks",
        "world",
    ],
)];

/// The modules of a crate, each with those that it needs.
type Graph = BTreeMap<String, BTreeSet<String>>;

pub(super) fn check(sources: &[Source], complaints: &mut Vec<String>) {
    let mut crates: BTreeMap<&str, BTreeMap<String, &Source>> = BTreeMap::new();
    for source in sources {
        if let Some((folder, module)) = place(&source.path) {
            crates.entry(folder).or_default().insert(module, source);
        }
    }
    for (folder, modules) in crates {
        let known = KNOWN.iter().find(|(name, _)| *name == folder);
        let known = known.map_or(&[][..], |(_, modules)| modules);
        let graph = graph(&modules);
        let mut circles = circles(&graph);
        circles.retain(|circle| !is_one_room(circle));
        for circle in &circles {
            if circle
                .iter()
                .any(|module| !known.contains(&module.as_str()))
            {
                complaints.push(format!(
                    "{folder}: modules need each other in a circle; move what they share into one that needs none of them:{}",
                    drawn(&graph, circle)
                ));
            }
        }
        let in_circle = |module: &&str| circles.iter().any(|circle| circle.contains(*module));
        for module in known.iter().filter(|module| !in_circle(module)) {
            complaints.push(format!(
                "{folder}: {module} is in no circle any more: take it out of KNOWN in {}",
                file!()
            ));
        }
    }
}

/// Whether one module of a circle is the parent of all others.
fn is_one_room(circle: &BTreeSet<String>) -> bool {
    circle.iter().any(|parent| {
        let child = |other: &String| {
            let name = other
                .strip_prefix(parent)
                .and_then(|rest| rest.strip_prefix("::"));
            name.is_some_and(|name| !name.contains("::"))
        };
        circle.iter().all(|other| other == parent || child(other))
    })
}

/// Who needs whom in a circle.
fn drawn(graph: &Graph, circle: &BTreeSet<String>) -> String {
    let line = |module: &String| {
        let needs = graph
            .get(module)
            .into_iter()
            .flatten()
            .filter(|other| circle.contains(*other));
        let needs: Vec<_> = needs.map(String::as_str).collect();
        format!("\n  {module} needs {}", needs.join(", "))
    };
    circle.iter().map(line).collect()
}

/// The folder of the crate that a source is part of, and its module there; the crate's root is "".
fn place(path: &Path) -> Option<(&str, String)> {
    let (folder, file) = path.to_str()?.split_once("/src/")?;
    let module = file.strip_suffix(".rs")?;
    let module = module.strip_suffix("/mod").unwrap_or(module);
    Some(match module {
        "lib" | "main" => (folder, String::new()),
        module => (folder, module.replace('/', "::")),
    })
}

fn graph(modules: &BTreeMap<String, &Source>) -> Graph {
    let needs = |(module, source): (&String, &&Source)| {
        let mut paths = Paths {
            module,
            modules,
            found: BTreeSet::new(),
        };
        // What does not parse is for the compiler.
        if let Ok(file) = syn::parse_file(&source.text) {
            paths.visit_file(&file);
        }
        (module.clone(), paths.found)
    };
    modules.iter().map(needs).collect()
}

/// Collects the modules that one leads to.
struct Paths<'a> {
    module: &'a str,
    modules: &'a BTreeMap<String, &'a Source>,
    found: BTreeSet<String>,
}

impl Paths<'_> {
    /// Notes the module that a path leads to, if it is one of this crate and another one. A path to the crate's root is to
    /// what that shows of other modules: it is not followed.
    fn note(&mut self, path: &[String]) {
        let own = self.module.split("::").filter(|name| !name.is_empty());
        let mut at: Vec<&str> = own.collect();
        let mut rest = path;
        match path.first().map(String::as_str) {
            Some("crate") => {
                at.clear();
                rest = &path[1..];
            }
            Some("self") => rest = &path[1..],
            Some("super") => {
                while rest.first().is_some_and(|name| name == "super") {
                    at.pop();
                    rest = &rest[1..];
                }
            }
            Some(child) => {
                at.push(child);
                if !self.modules.contains_key(&at.join("::")) {
                    return;
                }
                rest = &path[1..];
            }
            None => return,
        }
        at.extend(rest.iter().map(String::as_str));
        while !at.is_empty() && !self.modules.contains_key(&at.join("::")) {
            at.pop();
        }
        let module = at.join("::");
        if !module.is_empty() && module != self.module {
            self.found.insert(module);
        }
    }

    fn note_tree(&mut self, before: &mut Vec<String>, tree: &syn::UseTree) {
        match tree {
            syn::UseTree::Path(path) => {
                before.push(path.ident.to_string());
                self.note_tree(before, &path.tree);
                before.pop();
            }
            syn::UseTree::Group(group) => {
                for tree in &group.items {
                    self.note_tree(before, tree);
                }
            }
            syn::UseTree::Name(syn::UseName { ident })
            | syn::UseTree::Rename(syn::UseRename { ident, .. }) => {
                before.push(ident.to_string());
                self.note(before);
                before.pop();
            }
            syn::UseTree::Glob(_) => self.note(before),
        }
    }
}

impl<'ast> Visit<'ast> for Paths<'_> {
    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        // What a module only shows of another one is not needed by it.
        if matches!(item.vis, syn::Visibility::Inherited) {
            self.note_tree(&mut Vec::new(), &item.tree);
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        if path.segments.len() > 1 {
            let names = path.segments.iter().map(|part| part.ident.to_string());
            self.note(&names.collect::<Vec<_>>());
        }
        visit::visit_path(self, path);
    }

    fn visit_item_mod(&mut self, module: &'ast syn::ItemMod) {
        let tests = module.attrs.iter().any(|attribute| {
            attribute.path().is_ident("cfg")
                && attribute
                    .parse_args::<syn::Path>()
                    .is_ok_and(|condition| condition.is_ident("test"))
        });
        // Paths of other modules inside a file begin elsewhere.
        if !tests && module.content.is_none() {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_visibility(&mut self, _: &'ast syn::Visibility) {}
}

/// The sets of two and more modules that reach each other.
fn circles(graph: &Graph) -> Vec<BTreeSet<String>> {
    let reached: BTreeMap<&String, BTreeSet<&String>> = graph
        .keys()
        .map(|module| (module, reached_from(graph, module)))
        .collect();
    let mut circles: Vec<BTreeSet<String>> = Vec::new();
    for (module, there) in &reached {
        let back = |other: &&&String| {
            reached
                .get(**other)
                .is_some_and(|back| back.contains(module))
        };
        let circle: BTreeSet<String> = there
            .iter()
            .filter(back)
            .map(|name| (*name).clone())
            .collect();
        if circle.len() > 1 && !circles.contains(&circle) {
            circles.push(circle);
        }
    }
    circles
}

/// Everything that a module needs, directly or not; itself if it is in a circle.
fn reached_from<'a>(graph: &'a Graph, module: &str) -> BTreeSet<&'a String> {
    let mut reached = BTreeSet::new();
    let mut next: Vec<&String> = graph.get(module).into_iter().flatten().collect();
    while let Some(module) = next.pop() {
        if reached.insert(module) {
            next.extend(graph.get(module).into_iter().flatten());
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints(files: &[(&str, &str)]) -> Vec<String> {
        let source = |(path, text): &(&str, &str)| Source {
            path: path.into(),
            text: (*text).into(),
        };
        let sources: Vec<_> = files.iter().map(source).collect();
        let mut complaints = Vec::new();
        check(&sources, &mut complaints);
        complaints
    }

    #[test]
    fn a_circle_is_seen_however_a_module_is_named() {
        for text in [
            "use crate::b::c::Thing;",
            "use super::b::{c::Thing, other};",
            "fn a() { crate::b::c::call() }",
        ] {
            let found = complaints(&[
                ("x/src/a.rs", text),
                ("x/src/b/mod.rs", "mod c;"),
                ("x/src/b/c.rs", "use crate::a;"),
            ]);
            assert_eq!(found.len(), 1, "{text}: {found:?}");
            assert!(
                found[0].ends_with("\n  a needs b::c\n  b::c needs a"),
                "{found:?}"
            );
        }
    }

    #[test]
    fn a_parent_and_its_children_are_one_room() {
        let parent = (
            "x/src/b/mod.rs",
            "mod c; use c::Thing; fn thing(_: Thing) {}",
        );
        let child = ("x/src/b/c.rs", "use super::Other; use crate::d;");
        assert_eq!(complaints(&[parent, child, ("x/src/d.rs", "")]), [""; 0]);
        assert_eq!(
            complaints(&[parent, child, ("x/src/d.rs", "use crate::b::c::Thing;")]).len(),
            1
        );
    }

    #[test]
    fn tests_and_other_crates_do_not_count() {
        let found = complaints(&[
            (
                "x/src/a.rs",
                "use b::Thing; #[cfg(test)] mod tests { use crate::b; }",
            ),
            ("x/src/b.rs", "use crate::a::Thing;"),
        ]);
        assert_eq!(found, [""; 0]);
    }
}
