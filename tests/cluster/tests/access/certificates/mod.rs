//! Certificates as people have them. OpenSSL makes the unusual ones.

mod lifetime;
mod mistakes;
mod names;
mod revocation;

use std::path::{Path, PathBuf};
use std::process::Command;
use yadkv_test_kit::access::Secured;
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::outcome;
use yadkv_tls::authority::replace;

/// Runs `openssl` in the folder of a cluster's certificates, which also has the CA's key.
struct OpenSsl {
    folder: PathBuf,
}

impl OpenSsl {
    fn of(cluster: &Secured) -> Self {
        let certificates = cluster.certificates.as_ref().unwrap();
        certificates.write("issuer", &certificates.authority().pair());
        Self::in_folder(cluster.files(NODE).ca.parent().unwrap())
    }

    fn in_folder(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
        }
    }

    fn path(&self, file: &str) -> String {
        self.folder.join(file).display().to_string()
    }

    fn run(&self, command: &str) -> String {
        let output = Command::new("openssl")
            .args(command.split(' '))
            .current_dir(&self.folder)
            .output();
        outcome(&output.unwrap()).unwrap()
    }

    /// Issues `FILE.pem` with `FILE-key.pem`. Strings have the types of older CAs, which use T61String for accents.
    fn issue(&self, file: &str, issuer: &str, subject: &str, extensions: &str) {
        let settings = "[req]\ndistinguished_name=names\nstring_mask=nombstr\n[names]\n";
        std::fs::write(self.path("request.cnf"), settings).unwrap();
        std::fs::write(self.path("extensions.cnf"), extensions).unwrap();
        self.run(&format!(
            "req -new -config request.cnf -utf8 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
             -keyout {file}-key.pem -subj {subject} -out request.pem"
        ));
        self.run(&format!(
            "x509 -req -in request.pem -CA {issuer}.pem -CAkey {issuer}-key.pem -set_serial 7 -days 1 \
             -extfile extensions.cnf -out {file}.pem"
        ));
    }

    /// Appends one PEM file to another.
    fn append(&self, file: &str, other: &str) {
        let both = [file, other].map(|file| std::fs::read_to_string(self.path(file)).unwrap());
        replace(self.path(file).as_ref(), &both.concat(), 0o644).unwrap();
    }

    /// Makes the servers and clients also trust a company's P-256 CA, which is called `root`.
    fn add_root(&self) {
        self.run("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=root -keyout root-key.pem -out root.pem");
        self.append("ca.pem", "root.pem");
    }

    fn issue_client(&self, file: &str, subject: &str) {
        self.issue(file, "issuer", subject, "extendedKeyUsage=clientAuth");
    }
}
