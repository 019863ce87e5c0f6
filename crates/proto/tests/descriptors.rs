//! Compares the compiled protocol with the table of fields that clients rely on.

use std::collections::BTreeMap;

use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

/// Fields or variants per message or enum, with their numbers.
type Table = BTreeMap<String, BTreeMap<String, i32>>;

/// The compiled protocol in the notation of `fields.txt`.
#[derive(Default)]
struct Compiled {
    messages: Table,
    enums: Table,
    /// Request and response types by path.
    methods: BTreeMap<String, String>,
}

impl Compiled {
    fn read() -> Self {
        let files = FileDescriptorSet::decode(kiva_proto::FILE_DESCRIPTOR_SET)
            .expect("the build wrote a descriptor set");
        let mut compiled = Self::default();
        for file in &files.file {
            let package = file.package();
            for message in &file.message_type {
                compiled.add_message(package, message);
            }
            for variants in &file.enum_type {
                compiled.add_enum(package, variants);
            }
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{package}.{}/{}", service.name(), method.name());
                    let side = |streams: bool, name: &str| {
                        let name = name.trim_start_matches('.');
                        if streams { format!("stream {name}") } else { name.to_owned() }
                    };
                    let signature = format!(
                        "{} {}",
                        side(method.client_streaming(), method.input_type()),
                        side(method.server_streaming(), method.output_type()),
                    );
                    compiled.methods.insert(path, signature);
                }
            }
        }
        compiled
    }

    fn add_message(&mut self, scope: &str, message: &DescriptorProto) {
        let name = format!("{scope}.{}", message.name());
        for nested in &message.nested_type {
            self.add_message(&name, nested);
        }
        for variants in &message.enum_type {
            self.add_enum(&name, variants);
        }
        let fields = message.field.iter().map(|field| (plain(field.name()), field.number()));
        self.messages.insert(name, fields.collect());
    }

    fn add_enum(&mut self, scope: &str, variants: &EnumDescriptorProto) {
        let name = format!("{scope}.{}", variants.name());
        let numbers = variants.value.iter().map(|value| (plain(value.name()), value.number()));
        self.enums.insert(name, numbers.collect());
    }
}

/// Normalises a name, since case and underscores differ between languages.
fn plain(name: &str) -> String {
    name.replace('_', "").to_lowercase()
}

/// Statements of `fields.txt`, without comments and with continuation lines joined.
fn statements() -> Vec<String> {
    let mut statements: Vec<String> = Vec::new();
    for line in include_str!("fields.txt").lines() {
        if line.starts_with('#') || line.trim().is_empty() {
            continue;
        }
        match statements.last_mut() {
            Some(last) if line.starts_with(' ') => {
                last.push(' ');
                last.push_str(line.trim());
            }
            _ => statements.push(line.to_owned()),
        }
    }
    statements
}

/// Differences between the expected and the compiled parts of one message or enum.
fn compare(name: &str, parts: &str, table: &Table) -> Vec<String> {
    let Some(compiled) = table.get(name) else {
        return vec![format!("{name} does not exist")];
    };
    let check = |part: &str| {
        let (part, number) = part.split_once(' ').expect("a name and a number");
        let expected: i32 = number.parse().expect("a number");
        let found = compiled.get(&plain(part));
        (found != Some(&expected)).then(|| format!("{name} {part} is {found:?}, not {expected}"))
    };
    parts.split(", ").filter_map(check).collect()
}

#[test]
fn every_field_number_matches_the_clients() {
    let compiled = Compiled::read();
    let mut complaints = Vec::new();
    let mut checked = 0;
    for statement in statements() {
        checked += 1;
        if statement.starts_with('/') {
            let (path, signature) = statement.split_once(' ').expect("a path and its types");
            match compiled.methods.get(path) {
                Some(found) if found == signature => {}
                found => complaints.push(format!("{path} is {found:?}, not {signature}")),
            }
            continue;
        }
        let (name, parts) = statement.split_once(": ").expect("a name, a colon, its parts");
        complaints.extend(match name.strip_prefix("enum ") {
            Some(name) => compare(name, parts, &compiled.enums),
            None => compare(name, parts, &compiled.messages),
        });
    }
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
    assert!(checked > 150, "fields.txt is incomplete: {checked} statements");
}

#[test]
fn every_command_in_a_batch_has_the_types_of_its_method() {
    // Requests and responses are separate oneofs: a slip in one of them would answer a command with
    // another's response.
    let compiled = Compiled::read();
    let files = FileDescriptorSet::decode(kiva_proto::FILE_DESCRIPTOR_SET)
        .expect("the build wrote a descriptor set");
    let types = |message: &str| -> BTreeMap<String, String> {
        let outer = files
            .file
            .iter()
            .flat_map(|file| &file.message_type)
            .find(|outer| outer.name() == message)
            .expect("the message exists");
        let inner = outer.nested_type.first().expect("one nested message");
        let name = |name: &str| name.trim_start_matches('.').to_owned();
        inner.field.iter().map(|f| (name(f.name()), name(f.type_name()))).collect()
    };
    let requests = types("BatchCommandsRequest");
    let responses = types("BatchCommandsResponse");
    let signatures: Vec<&String> = compiled.methods.values().collect();
    for (command, request) in &requests {
        let response = responses.get(command).expect("every request has its response");
        let pair = format!("{request} {response}");
        assert!(
            command == "Empty" || signatures.contains(&&pair),
            "{command}: no method takes {request} and gives {response}"
        );
    }
    assert_eq!(requests.len(), responses.len());
}

#[test]
fn region_and_scheduler_responses_have_a_common_header() {
    // Clients look for the region error, or the header, in field 1 of every response.
    let compiled = Compiled::read();
    for (path, signature) in &compiled.methods {
        let response = signature.rsplit(' ').next().expect("a response");
        let fields = &compiled.messages[response];
        if path.starts_with("/pdpb.PD/") || path.starts_with("/keyspacepb.Keyspace/") {
            let config = path.ends_with("GlobalConfig");
            assert!(config || fields.get("header") == Some(&1), "{path}: no header in {response}");
        }
        if let Some(number) = fields.get("regionerror") {
            let pushed_down = response == "coprocessor.Response";
            assert_eq!(*number, if pushed_down { 2 } else { 1 }, "{path}");
        }
    }
}
