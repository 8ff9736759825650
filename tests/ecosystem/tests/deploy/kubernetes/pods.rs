//! Runs pods as local processes, with the arguments, environment and probes that the API server has for them.
//!
//! | in the pod | here |
//! |---|---|
//! | the image | the binary under test |
//! | a container port, on `0.0.0.0` or under the pod's DNS name | a free loopback address |
//! | a volume | a temporary directory |
//! | the TLS secret | a certificate for those addresses |

use super::WAIT;
use super::control_plane::{ControlPlane, Daemon};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use yadkv_test_kit::certificates::Certificates;
use yadkv_test_kit::{binary, eventually, free_addresses, outcome, tools};

pub(super) struct Pods {
    namespace: String,
    pods: BTreeMap<String, Pod>,
    _processes: Vec<Daemon>,
}

struct Pod {
    object: Value,
    /// The local address of each container port.
    ports: BTreeMap<u64, String>,
    /// The texts to replace in arguments and variables, in this order.
    replacements: Vec<(String, String)>,
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

impl Pods {
    pub(super) fn start(plane: &ControlPlane, namespace: &str, count: usize) -> Self {
        let objects = eventually("the controllers create the pods", WAIT, || {
            Some(items(&plane.get(namespace, "pods")["items"]).to_vec())
                .filter(|pods| pods.len() == count)
        });
        let mut pods = BTreeMap::from_iter(objects.into_iter().map(|object| {
            (
                text(&object["metadata"]["name"]).to_owned(),
                Pod::new(object),
            )
        }));
        let services = plane.get(namespace, "services");
        let names = Vec::from_iter(
            pods.values()
                .flat_map(|pod| pod.dns_records(items(&services["items"]))),
        );
        let folder = plane.folder().join(namespace);
        let hosts = names
            .iter()
            .map(|(_, address)| address.split(':').next().unwrap().to_owned());
        let certificates = Certificates::new(folder.clone(), hosts.collect());
        let mut processes = Vec::new();
        for (name, pod) in &mut pods {
            pod.replacements.extend(names.iter().cloned());
            pod.mount_volumes(&folder.join(name), &certificates);
            let args = Vec::from_iter(
                items(&pod.container()["args"])
                    .iter()
                    .map(|arg| pod.localize(text(arg))),
            );
            processes.push(Daemon::start(
                pod.command().args(args),
                folder.join(format!("{name}.log")),
            ));
        }
        Self {
            namespace: namespace.into(),
            pods,
            _processes: processes,
        }
    }

    /// Waits for the probes, and reports the result to the API server as a kubelet does.
    pub(super) fn wait_until_ready(&self, plane: &ControlPlane) {
        const READY: &str =
            r#"{"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}"#;
        for (name, pod) in &self.pods {
            for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
                eventually(&format!("the {probe} of {name} succeeds"), WAIT, || {
                    pod.probe(probe).then_some(())
                });
            }
            plane.kubectl(&format!(
                "-n {} patch pod {name} --subresource=status --patch={READY}",
                self.namespace
            ));
        }
    }

    /// Runs `yadkv` as `kubectl exec` would in a PD pod, where the default address is the pod's own.
    pub(super) fn exec(&self, pod: &str, args: &str) -> Result<String, String> {
        let pod = &self.pods[pod];
        outcome(
            &pod.command()
                .env("YADKV_PD", &pod.ports[&2379])
                .args(args.split(' '))
                .output()
                .unwrap(),
        )
    }
}

impl Pod {
    fn new(object: Value) -> Self {
        let numbers = items(&object["spec"]["containers"][0]["ports"])
            .iter()
            .map(|port| port["containerPort"].as_u64().unwrap());
        let ports = BTreeMap::from_iter(numbers.clone().zip(free_addresses(numbers.len())));
        let mut pod = Self {
            object,
            ports,
            replacements: Vec::new(),
        };
        let variables = pod
            .environment()
            .map(|(name, value)| (format!("$({name})"), value.to_owned()));
        let own = pod
            .ports
            .iter()
            .map(|(port, address)| (format!("0.0.0.0:{port}"), address.clone()));
        pod.replacements = variables.chain(own).collect();
        pod
    }

    fn container(&self) -> &Value {
        &self.object["spec"]["containers"][0]
    }

    fn environment(&self) -> impl Iterator<Item = (&str, &str)> {
        items(&self.container()["env"]).iter().map(|variable| {
            let field = variable["valueFrom"]["fieldRef"]["fieldPath"].as_str();
            let value = field.map_or(&variable["value"], |path| {
                path.split('.')
                    .fold(&self.object, |object, name| &object[name])
            });
            (text(&variable["name"]), text(value))
        })
    }

    /// Returns the pod's `NAME:PORT` pairs with their addresses. Only a headless service that selects a pod gives
    /// it a name, and the servers need theirs before they are ready.
    fn dns_records(&self, services: &[Value]) -> Vec<(String, String)> {
        let (metadata, spec) = (&self.object["metadata"], &self.object["spec"]);
        let service = &services
            .iter()
            .find(|service| service["metadata"]["name"] == spec["subdomain"])
            .unwrap()["spec"];
        let selects = service["selector"]
            .as_object()
            .unwrap()
            .iter()
            .all(|(label, value)| metadata["labels"][label] == *value);
        assert!(
            selects
                && service["clusterIP"] == "None"
                && service["publishNotReadyAddresses"] == true,
            "{service}"
        );
        let name = [
            &spec["hostname"],
            &spec["subdomain"],
            &metadata["namespace"],
        ]
        .map(text)
        .join(".");
        self.ports
            .iter()
            .map(|(port, address)| (format!("{name}.svc:{port}"), address.clone()))
            .collect()
    }

    fn mount_volumes(&mut self, root: &Path, certificates: &Certificates) {
        for mount in items(&self.container()["volumeMounts"]).to_vec() {
            let folder: PathBuf = root.join(text(&mount["name"]));
            fs::create_dir_all(&folder).unwrap();
            let volume = items(&self.object["spec"]["volumes"])
                .iter()
                .find(|volume| volume["name"] == mount["name"])
                .unwrap();
            if volume["secret"].is_object() {
                let files = certificates.files("server");
                let (cert, key) = files.identity.unwrap();
                for (name, file) in [("ca.crt", files.ca), ("tls.crt", cert), ("tls.key", key)] {
                    fs::copy(file, folder.join(name)).unwrap();
                }
            }
            self.replacements.push((
                format!("{}/", text(&mount["mountPath"])),
                format!("{}/", folder.display()),
            ));
        }
    }

    fn localize(&self, given: &str) -> String {
        let local = self
            .replacements
            .iter()
            .fold(given.to_owned(), |text, (from, to)| text.replace(from, to));
        // Such an address is wrong in Kubernetes too, and must not be used here.
        assert!(
            ![".svc", "0.0.0.0", "$("]
                .iter()
                .any(|rest| local.contains(rest)),
            "{given} becomes {local}"
        );
        local
    }

    fn command(&self) -> Command {
        let mut command = Command::new(binary());
        command.env_clear().envs(
            self.environment()
                .map(|(name, value)| (name, self.localize(value))),
        );
        command
    }

    /// Sends a probe. Like the kubelet, it has no certificate and does not verify the server's.
    fn probe(&self, name: &str) -> bool {
        let request = &self.container()[name]["httpGet"];
        let port = items(&self.container()["ports"])
            .iter()
            .find(|port| port["name"] == request["port"])
            .unwrap();
        let address = &self.ports[&port["containerPort"].as_u64().unwrap()];
        let url = format!(
            "{}://{address}{}",
            text(&request["scheme"]),
            text(&request["path"])
        );
        let mut curl = tools::command("curl");
        curl.args(["--fail", "--insecure", "--max-time", "5", &url])
            .env_clear();
        curl.output().unwrap().status.success()
    }
}
