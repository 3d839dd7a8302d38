//! The files with which the administrator's clients reach a new cluster.

use std::io;
use std::path::Path;

use server::config::Preview;
use types::text::quote;

use crate::command::cert::NewFile;
use crate::print;

/// The nodes' addresses, and the login of `admin`.
pub(super) struct Access {
    password: String,
    /// As PEM text.
    ca: String,
    native: Vec<String>,
    kafka: Vec<String>,
}

impl Access {
    pub(super) fn new(password: String, ca: String) -> Self {
        Self { password, ca, native: Vec::new(), kafka: Vec::new() }
    }

    /// Fails unless the node can be reached by itself.
    pub(super) fn add(&mut self, node: &str, preview: Preview) -> Result<(), String> {
        let main = preview.kafka.first().ok_or_else(|| format!("{node} needs a kafka_port other than 0"))?;
        self.kafka.push(main.clone());
        self.native.push(preview.client);
        Ok(())
    }

    pub(super) fn files(&self, dir: &Path) -> io::Result<Vec<NewFile>> {
        let password = &self.password;
        let ca_file = std::path::absolute(dir.join("ca.pem"))?;
        let common = format!(
            "# This is the administrator's login. Give each application a user of its own.\n\
             bootstrap.servers={}\n\
             security.protocol=SASL_SSL\n\
             sasl.mechanism=SCRAM-SHA-512\n",
            self.kafka.join(",")
        );
        // With the CA inside, the file works on any machine.
        let java = format!(
            "{common}sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
             username=\"admin\" password=\"{password}\";\n\
             ssl.truststore.type=PEM\n\
             ssl.truststore.certificates={}\n",
            self.ca.lines().collect::<Vec<_>>().join(" \\\n  ")
        );
        let librdkafka = format!(
            "{common}sasl.username=admin\nsasl.password={password}\nssl.ca.location={}\n",
            ca_file.display()
        );
        Ok(vec![
            NewFile::public(ca_file, self.ca.clone()),
            NewFile::private(dir.join("admin.password"), format!("{password}\n")),
            NewFile::private(dir.join("client.properties"), java),
            NewFile::private(dir.join("librdkafka.properties"), librdkafka),
        ])
    }

    pub(super) fn print_usage(&self, dir: &Path) -> io::Result<()> {
        let [ca, password, java, librdkafka] =
            ["ca.pem", "admin.password", "client.properties", "librdkafka.properties"]
                .map(|name| quote(dir.join(name).display()));
        let dir = dir.display();
        let native = Vec::from_iter(self.native.iter().map(quote)).join(",");
        let kafka = quote(&self.kafka[0]);
        print::line(&"\nOnce all nodes run:\n")?;
        for command in [
            format!("malachi profile create prod --use --brokers {native} \\"),
            format!("  --ca {ca} --user admin --password-stdin < {password}"),
            "malachi doctor".to_owned(),
            format!("kafka-topics.sh --bootstrap-server {kafka} --command-config {java} --list"),
            format!("kcat -F {librdkafka} -L"),
        ] {
            print::line(&format_args!("  {command}"))?;
        }
        print::line(&format_args!(
            "\nKeep {dir} for `malachi cluster add`. It has secrets, so keep it private."
        ))
    }
}
