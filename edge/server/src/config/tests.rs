//! Tests that hold for every declared setting, and tests of names and sources.
#![allow(clippy::unwrap_used)]

use broker::api::kafka::Anonymous;
use types::collections::SortedSet;

use super::setting::{Effect, Setting, ValueType};
use super::*;

/// Reads `variables`, named without the prefix, and a file. The environment is `dev` unless they set it.
fn sources(variables: &[(&str, &str)], file: &str) -> Sources {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("settings.toml");
    let dev = if file.contains("config_env") { "" } else { "config_env = 'dev'\n" };
    std::fs::write(&path, format!("{dev}{file}")).unwrap();
    let variables = variables.iter().map(|(name, text)| (format!("MALACHI_{name}"), (*text).to_owned()));
    Sources::read(variables, Some(&path))
}

/// The warnings, or the problems.
fn outcome(variables: &[(&str, &str)], file: &str) -> Result<String, String> {
    match load_from(sources(variables, file)) {
        Ok(loaded) => Ok(loaded.warnings.join("\n")),
        Err(problems) => {
            Err(problems.iter().map(|problem| format!("{problem}\n")).collect::<Vec<_>>().concat())
        }
    }
}

/// Inputs, each with its canonical form, or with `None` if it must be refused.
fn cases(setting: &Setting) -> Vec<(String, Option<String>)> {
    let table = |valid: &[(&str, &str)], invalid: &[&str]| -> Vec<(String, Option<String>)> {
        let valid = valid.iter().map(|(text, value)| ((*text).to_owned(), Some((*value).to_owned())));
        valid.chain(invalid.iter().chain(&["a\u{fffd}"]).map(|text| ((*text).to_owned(), None))).collect()
    };
    let numbers = |min: u64, max: u64, spelled: &[(&str, i128)], foreign: &str| {
        let min = i128::from(min);
        let max = i128::from(max);
        let bounds = [min - 1, min, max, max + 1].map(|number| (number.to_string(), number));
        let spelled =
            spelled.iter().chain(&[(" 10_000\n", 10_000)]).map(|(text, n)| ((*text).to_owned(), *n));
        let mut cases = table(&[], &["", "10x", "1.5", "10,000", "0x10", "1 0", foreign]);
        cases.extend(
            spelled.chain(bounds).map(|(text, n)| (text, (min..=max).contains(&n).then(|| n.to_string()))),
        );
        cases
    };
    match setting.value_type {
        ValueType::Port => numbers(1, 65_535, &[], "tcp://10.0.0.1:80"),
        ValueType::Integer(min, max) => numbers(min, max, &[], "5m"),
        ValueType::Millis(min, max) => numbers(min, max, &[("5m", 300_000), ("20ms", 20)], "5MB"),
        ValueType::Seconds(min, max) => numbers(min, max, &[("5m", 300)], "1500ms"),
        ValueType::Bytes(min, max) => numbers(min, max, &[("1GiB", 1 << 30), ("2MB", 2_000_000)], "5s"),
        ValueType::Mebibytes(min, max) => numbers(min, max, &[("1GiB", 1024)], "5s"),
        ValueType::Bool => table(
            &[
                ("1", "true"),
                ("Yes", "true"),
                ("on ", "true"),
                ("0", "false"),
                ("no", "false"),
                ("FALSE", "false"),
            ],
            &["", "2", "ture"],
        ),
        ValueType::Choice(choices) => table(&[(&choices[0].to_uppercase(), choices[0])], &["other"]),
        ValueType::Text if setting.effect != Effect::Active => table(&[("x", "x")], &[]),
        ValueType::Text if setting.secret => table(&[(" x ", " x ")], &["", " "]),
        ValueType::Text => table(&[(" x ", "x")], if setting.default.is_some() { &[""] } else { &[] }),
        ValueType::List => table(&[(" a,, b ,", "a,b"), ("", "")], &[]),
        ValueType::Networks => table(
            &[("10.0.0.0/8, ::1", "10.0.0.0/8,::1")],
            &["10.0.0.0/33", "10.0.0.1/3", "10.0.0/8", "::1,proxy", "::ffff:10.0.0.0/104"],
        ),
        ValueType::Pairs => table(&[("a=1, b=2", "a=1,b=2")], &["a=1,b", "a=", "=1", "a=1,a=2", "a=1 b=2"]),
    }
}

#[test]
fn every_value_is_understood_or_refused_with_its_name_and_origin() {
    let settings = list::all().filter(|setting| setting.name != "CONFIG_FILE");
    let table: Vec<_> = settings.map(|setting| (setting, cases(setting))).collect();
    let rounds = table.iter().map(|(_, cases)| cases.len()).max().unwrap();
    // Each round sets all settings at once, so no problem may hide another.
    for (round, uses_alias) in (0..rounds).flat_map(|round| [(round, false), (round, true)]) {
        let inputs = table.iter().map(|(setting, cases)| {
            let (text, expected) = &cases[round % cases.len()];
            (setting.alias.filter(|_| uses_alias).unwrap_or(setting.name), text.as_str(), expected)
        });
        let variables: Vec<_> = inputs.clone().map(|(name, text, _)| (name, text)).collect();
        let file: Vec<_> =
            variables.iter().map(|(name, text)| format!("{} = {text:?}", name.to_lowercase())).collect();
        for (origin, sources) in
            [("the environment", sources(&variables, "")), ("settings.toml", sources(&[], &file.join("\n")))]
        {
            let (_, values) = evaluate(&sources);
            let lines: Vec<String> = values.problems.iter().map(ToString::to_string).collect();
            for (name, text, expected) in inputs.clone() {
                let resolved = values.get(name);
                assert_eq!(
                    &resolved.display_value().and(resolved.value.to_text()),
                    expected,
                    "{name}={text:?}"
                );
                let shown = if resolved.setting.secret { "***".to_owned() } else { format!("{text:?}") };
                let start = format!("MALACHI_{name}: {shown} from ");
                let is_refused = lines.iter().any(|line| line.starts_with(&start) && line.contains(origin));
                assert!(expected.is_some() || is_refused, "{start}{origin}");
            }
        }
    }
}

#[test]
fn declarations_are_consistent() {
    let mut names: SortedSet<&str> = list::CLIENT_VARIABLES.iter().copied().collect();
    for setting in list::all() {
        let Setting { name, value_type, .. } = setting;
        assert!(setting.names().all(|name| names.insert(name)), "{name} is declared twice");
        assert!(setting.needs.is_none_or(|needed| list::find(needed).is_some()), "{name}");
        let has_word = |words: &[&str]| name.split('_').any(|word| words.contains(&word));
        let has_unit = has_word(&["MS", "SEC", "BYTES", "SIZE", "MB"]);
        assert!(!(has_unit && matches!(value_type, ValueType::Integer(..))), "{name} must accept units");
        let is_credential = *value_type == ValueType::Text && has_word(&["PASS", "SECRET"]);
        assert!(setting.secret || !is_credential, "{name} must be secret");
    }
}

#[test]
fn the_basic_settings_are_few() {
    let count = list::all().filter(|setting| !setting.advanced).count();
    assert!(count <= 45, "{count} settings are basic; declare a new one as `advanced`, or demote another");
}

#[test]
fn the_deployment_files_use_only_basic_settings() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for file in [
        "Dockerfile",
        "deploy/compose/cluster.yaml",
        "deploy/compose/single.yaml",
        "deploy/helm/malachi/templates/_helpers.tpl",
        "deploy/helm/malachi/values.yaml",
        "deploy/systemd/malachi.toml",
    ] {
        let text = std::fs::read_to_string(root.join(file)).unwrap().to_uppercase();
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let used: Vec<_> =
            words.filter_map(|word| list::find(word.trim_start_matches(list::PREFIX))).collect();
        assert!(!used.is_empty(), "{file} names no setting");
        used.iter().for_each(|setting| assert!(!setting.advanced, "{file} uses {}", setting.name));
    }
}

#[test]
fn two_names_must_agree_within_a_source_and_the_environment_overrides_the_file() {
    let new = "IDLE_TIMEOUT_MS";
    let old = "TCP_RECV_TIMEOUT";
    assert_eq!(outcome(&[(new, "1m"), (old, "60000")], ""), Ok(String::new()));
    for conflict in
        [outcome(&[(new, "1m"), (old, "1")], ""), outcome(&[], "idle_timeout_ms = 2\ntcp_recv_timeout = 1")]
    {
        let line = conflict.unwrap_err();
        assert!(line.contains(new) && line.contains(old), "{line}");
    }
    assert_eq!(Values::resolve(&sources(&[(old, "1")], "idle_timeout_ms = 2")).number(new), 1);
    assert!(outcome(&[(new, "1")], "idle_timeout_ms = 'soon'").unwrap_err().contains("soon"));
}

#[test]
fn file_accepts_native_toml_types() {
    let file =
        "acl_strict = true\nmax_total_conn = 1_000\nseed_nodes = ['a', 'b']\n[node_attributes]\nrack = 1";
    let values = Values::resolve(&sources(&[], file));
    let names = ["ACL_STRICT", "MAX_TOTAL_CONN", "SEED_NODES", "NODE_ATTRIBUTES"];
    assert_eq!(
        names.map(|name| values.get(name).display_value().unwrap()),
        ["true", "1000", "a,b", "rack=1"]
    );
}

#[test]
fn file_mistakes_get_one_line_without_secrets() {
    for (file, part) in [
        ("tcp_prot = 1", "tcp_prot is not a setting; did you mean tcp_port?"),
        ("MALACHI_TCP_PORT = 1", "did you mean tcp_port?"),
        ("config_file = 'x'", "in the file itself"),
        ("tcp_port = { a = 1 }", "tcp_port is a TOML table"),
        ("max_total_conn = 10.000", "not an integer"),
        ("tcp_port = 1\ntcp_port = 2", "line 3: duplicate"),
        ("lockout_duration_ms = 5m", "line 2: lockout_duration_ms"),
        ("tls_versions = ['a,b']", "commas"),
        ("[node_attributes]\nacl_strict = 1", "move it above"),
        ("admin_pass = 1_000", "in quotes"),
        ("admin_pass = s3cret", "admin_pass"),
        ("traces_endpoint = 'grpc://me:s3cret@localhost'", "***"),
        ("dashboard_cors_origins = 'example.com'", "list of origins"),
        ("log_data_dir = '/dev/null/log'", "not a directory"),
        (&"#".repeat(1 << 20), "has more than"),
    ] {
        let line = outcome(&[("CONFIG_ENV", "dev")], file).unwrap_err();
        assert!(line.contains(part) && line.contains("settings.toml"), "{line}");
        assert!(line.lines().count() == 1 && !line.contains("s3cret"), "{line}");
    }
    let missing = Sources::read(std::iter::empty(), Some(Path::new("no/such.toml"))).problems;
    assert!(missing[0].to_string().starts_with("no/such.toml: cannot be read"), "{missing:?}");
}

#[test]
fn variable_that_is_one_slip_from_a_setting_is_refused() {
    for (typo, meant) in [
        ("TCP_PROT", "TCP_PORT"),
        ("acl_strict", "ACL_STRICT"),
        ("STRICT_ACL", "ACL_STRICT"),
        ("ADMIN_PASSWORD", "ADMIN_PASS"),
        ("ADMIN_PASS_FILE", "ADMIN_PASS"),
        ("LOG_NODE", "SEED_NODES"),
        ("TLS_CERT", "TLS_CERTFILE"),
        ("TLS_KEY_FILE", "TLS_KEYFILE"),
        ("RETENTION_MAX_AGE", "RETENTION_MAX_AGE_MS"),
        ("RETENTION_MAX_AGE_DAYS", "RETENTION_MAX_AGE_MS"),
        ("RETENTION_AGE_MS", "RETENTION_MAX_AGE_MS"),
        ("RETENTION", "RETENTION_MAX_AGE_MS"),
        ("RETENTION_DAYS", "RETENTION_MAX_AGE_MS"),
        ("MAX_AGE", "RETENTION_MAX_AGE_MS"),
        ("MALACHI_ACL_STRICT", "ACL_STRICT"),
    ] {
        let line = format!("environment: MALACHI_{typo} is not a setting; did you mean MALACHI_{meant}?\n");
        assert_eq!(outcome(&[(typo, "1")], ""), Err(line));
    }
    let refusals =
        |name: &str| Sources::of_variables([(name.to_owned(), "1".to_owned())].into_iter()).misnamed.len();
    assert_eq!(["malachi_acl_strict", "MALACI_ACL_STRICT", "MALACHIACL_STRICT"].map(refusals), [1; 3]);
    assert_eq!(["MALACHI2_ACL_STRICT", "ACL_STRICT", "OTHER_TCP_PORT"].map(refusals), [0; 3]);
}

#[test]
fn variable_of_another_program_is_only_reported() {
    for name in
        ["HOTS", "PASSWORD", "ADDRESS", "VERSION", "IMAGE", "HOME", "BIN", "URL", "KAFKA_HOST", "ADMIN_USER"]
    {
        let line = format!("MALACHI_{name} is not a setting; did you mean ");
        assert!(outcome(&[(name, "1")], "").unwrap().starts_with(&line), "{name}");
        assert!(outcome(&[(name, "1")], "tcp_port = 0").unwrap_err().contains(&line));
    }
    for &name in list::CLIENT_VARIABLES {
        assert_eq!(outcome(&[(name, "1")], ""), Ok(String::new()));
    }
}

#[test]
fn setting_without_effect_is_reported_with_the_cause() {
    for (file, cause) in [
        ("auto_rebalance = false\nauto_rebalance_interval_ms = '5s'", "MALACHI_AUTO_REBALANCE is false"),
        ("traces_sample_one_in = 5", "MALACHI_TRACES_ENDPOINT is not set"),
        ("tls_certfile = 'cert.pem'", "plaintext"),
        (
            "require_strong_passwords = 'no'\nmin_password_len = 20",
            "MALACHI_REQUIRE_STRONG_PASSWORDS is false",
        ),
        ("disable_default_users = true\napp_pass = 'x'", "MALACHI_DISABLE_DEFAULT_USERS is true"),
        ("atom_warning_threshold = 0.7", "Erlang"),
    ] {
        let warnings = outcome(&[], file).unwrap();
        assert!(warnings.contains("settings.toml has no effect") && warnings.contains(cause), "{warnings}");
    }
    assert_eq!(outcome(&[], "auto_rebalance_interval_ms = '5s'"), Ok(String::new()));
}

#[test]
fn requiring_client_certificates_without_verifying_them_is_refused() {
    let error = outcome(&[], "enable_tls = true\ntls_fail_if_no_peer_cert = true").unwrap_err();
    assert!(error.contains("needs MALACHI_TLS_VERIFY=verify_peer"), "{error}");
}

#[test]
fn kafka_port_is_open_by_default_only_for_local_development() {
    const PRODUCTION: &str = "config_env = 'prod'\nrequire_tls = false\ndisable_default_users = true";
    for (file, port, anonymous) in [
        ("", Some(9092), Some("admin")),
        ("bind_address = '0.0.0.0'", Some(9092), None),
        ("admin_pass = 'a-secret-of-my-own'\nkafka_port = 0", None, None),
        ("tcp_port = 9092\nkafka_anonymous_user = 'none'", None, None),
        (&format!("{PRODUCTION}\nbind_address = '127.0.0.1'"), None, None),
    ] {
        let kafka = load_from(sources(&[], file)).unwrap().config.kafka;
        assert_eq!(kafka.ports.first().map(|it| it.number), port, "{file}");
        let expected = anonymous.map_or(Anonymous::Refused, |user| Anonymous::User(user.into()));
        assert_eq!(kafka.node.anonymous, expected, "{file}");
    }
    let refusal = outcome(&[("KAFKA_ANONYMOUS_USER", "app")], PRODUCTION).unwrap_err();
    assert!(
        refusal.contains("in production") && refusal.contains("MALACHI_KAFKA_ALLOW_ANONYMOUS"),
        "{refusal}"
    );
    assert!(outcome(&[("KAFKA_PORT", "4041")], "").unwrap_err().contains("another port"));
}

#[test]
fn anonymous_clients_are_admitted_only_on_the_port_that_is_named() {
    const PRODUCTION: &str = "config_env = 'prod'\nrequire_tls = false";
    const MAIN: &str = "KAFKA_ALLOW_ANONYMOUS";
    const INTERNAL: &str = "KAFKA_INTERNAL_ALLOW_ANONYMOUS";
    for (file, setting, open, anonymous) in [
        (PRODUCTION, (MAIN, "false"), [false, false], Anonymous::Refused),
        (PRODUCTION, (MAIN, "true"), [true, false], Anonymous::Principal),
        (PRODUCTION, (INTERNAL, "true"), [false, true], Anonymous::Principal),
        ("", (INTERNAL, "true"), [false, true], Anonymous::Principal),
        ("", (MAIN, "false"), [false, true], Anonymous::User("admin".into())),
    ] {
        let variables = [("KAFKA_PORT", "9092"), ("KAFKA_INTERNAL_PORT", "9093"), setting];
        let kafka = load_from(sources(&variables, file)).unwrap().config.kafka;
        assert_eq!(Vec::from_iter(kafka.ports.iter().map(|port| port.security.admits_anonymous)), open);
        assert_eq!(kafka.node.anonymous, anonymous, "{file} {setting:?}");
    }
    assert!(
        outcome(&[(MAIN, "true"), ("KAFKA_ANONYMOUS_USER", "admin")], "").unwrap_err().contains("conflicts")
    );
    assert!(outcome(&[(INTERNAL, "true")], "").unwrap().contains("has no effect"));
}

#[test]
fn second_kafka_port_inherits_the_mechanisms_unless_it_has_its_own() {
    let offered = |variables: &[(&str, &str)]| {
        let kafka = load_from(sources(variables, "kafka_internal_port = 9093")).unwrap().config.kafka;
        Vec::from_iter(kafka.ports.iter().map(|port| port.security.mechanisms.names().join(",")))
    };
    let scram = ("KAFKA_SASL_MECHANISMS", "SCRAM-SHA-512");
    assert_eq!(offered(&[]), ["PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"; 2]);
    assert_eq!(offered(&[scram]), ["SCRAM-SHA-512"; 2]);
    assert_eq!(offered(&[scram, ("KAFKA_INTERNAL_SASL_MECHANISMS", "none")]), ["SCRAM-SHA-512", ""]);
}

#[test]
fn kafka_security_that_cannot_be_offered_is_refused() {
    for (name, value) in [
        ("KAFKA_TLS", "true"),
        ("KAFKA_SASL_MECHANISMS", "PLAIN,GSSAPI"),
        ("KAFKA_SASL_MECHANISMS", "PLAIN,none"),
        ("KAFKA_INTERNAL_SASL_MECHANISMS", "OAUTHBEARER"),
    ] {
        let problems = outcome(&[(name, value)], "kafka_internal_port = 9093").unwrap_err();
        assert!(problems.contains(name) && problems.lines().count() == 1, "{problems}");
    }
}

#[test]
fn single_sign_on_needs_complete_settings() {
    let complete = [
        ("CONSOLE_URL", "https://localhost"),
        ("OIDC_ISSUER", "http://localhost"),
        ("OIDC_ROLES", "sre=admin"),
    ];
    let load = |settings: &[(&str, &str)]| outcome(settings, "oidc_client_id = 'console'");
    assert!(!load(&complete).unwrap().contains("OIDC"));
    for (missing, _) in complete {
        let rest: Vec<_> = complete.into_iter().filter(|(name, _)| *name != missing).collect();
        assert!(load(&rest).unwrap_err().contains(missing), "{missing}");
    }
    assert!(load(&[complete[0], complete[1], ("OIDC_ROLES", "admin=sre")]).unwrap_err().contains("must map"));
}
