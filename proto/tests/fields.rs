//! Holds the tables in `fields/` against the `.proto` files: no field of a served request may be left without a decision.

use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorProto};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

const TABLES: [&str; 2] = [
    include_str!("../fields/store.txt"),
    include_str!("../fields/pd.txt"),
];
const PUBLIC_SERVICES: [&str; 4] = ["tikvpb", "pdpb", "keyspacepb", "etcdserverpb"];

/// The decision for each field and for each method that is not served.
fn decisions() -> BTreeMap<&'static str, &'static str> {
    let lines = TABLES.into_iter().flat_map(str::lines);
    let mut decisions = BTreeMap::new();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let columns: Vec<_> = line.split(" | ").collect();
        let [
            name,
            decision @ ("honoured" | "refused" | "irrelevant"),
            reason,
        ] = columns[..]
        else {
            panic!("malformed row: {line}");
        };
        assert!(reason.ends_with('.'), "{name} needs a reason");
        assert_eq!(
            decisions.insert(name, decision),
            None,
            "{name} is listed twice"
        );
    }
    decisions
}

#[derive(Default)]
struct Protocol {
    messages: BTreeMap<String, DescriptorProto>,
    /// The request type of each method of the public services.
    methods: BTreeMap<String, String>,
}

impl Protocol {
    fn compile() -> Self {
        let root = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/proto"));
        let entries = std::fs::read_dir(&root).unwrap();
        let files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        let mut protocol = Self::default();
        for file in protox::compile(&files, [&root]).unwrap().file {
            protocol.add_messages(file.package(), &file.message_type);
            if PUBLIC_SERVICES.contains(&file.package()) {
                protocol.add_methods(&file);
            }
        }
        protocol
    }

    fn add_messages(&mut self, scope: &str, messages: &[DescriptorProto]) {
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add_messages(&name, &message.nested_type);
            self.messages.insert(name, message.clone());
        }
    }

    fn add_methods(&mut self, file: &FileDescriptorProto) {
        for service in &file.service {
            for method in &service.method {
                let name = format!("{}.{}/{}", file.package(), service.name(), method.name());
                self.methods.insert(name, method.input_type()[1..].into());
            }
        }
    }
}

#[test]
fn every_field_of_a_served_request_has_a_decision() {
    let (protocol, decisions) = (Protocol::compile(), decisions());
    let methods = protocol.methods.iter();
    let served = methods.filter(|(method, _)| !decisions.contains_key(method.as_str()));
    let mut pending: Vec<&str> = served.map(|(_, request)| request.as_str()).collect();
    let (mut visited, mut missing) = (BTreeSet::new(), BTreeSet::new());
    while let Some(name) = pending.pop() {
        let message = &protocol.messages[name];
        let is_map = message.options.as_ref().is_some_and(|one| one.map_entry());
        if is_map || !visited.insert(name) {
            continue;
        }
        for field in &message.field {
            let path = format!("{name}.{}", field.name());
            match decisions.get(path.as_str()) {
                None => drop(missing.insert(path)),
                Some(&"honoured") if field.r#type() == Type::Message => {
                    pending.push(&field.type_name()[1..]);
                }
                Some(_) => {}
            }
        }
    }
    assert!(
        visited.contains("kvrpcpb.Mutation"),
        "nested messages count"
    );
    assert!(missing.is_empty(), "add these to fields/: {missing:#?}");
}

#[test]
fn every_decision_is_about_a_field_or_method_that_exists() {
    let protocol = Protocol::compile();
    for name in decisions().into_keys() {
        let (message, field) = name.rsplit_once('.').unwrap();
        let fields = protocol.messages.get(message).map(|one| &one.field);
        let is_field = fields.is_some_and(|all| all.iter().any(|one| one.name() == field));
        assert!(is_field || protocol.methods.contains_key(name), "{name}");
    }
}
