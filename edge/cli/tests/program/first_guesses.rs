//! What someone who knows Kafka's tools types first.

use serde_json::Value;
use wire::{Reason, Request};

use crate::process::{Fixture, wait_for};
use crate::shell::fake::{FakeBroker, ScriptAction};
use crate::shell::{outcome, run, text};

#[track_caller]
fn prints(fixture: &Fixture, line: &str, expected: &str) {
    let output = fixture.run(line).expect(line);
    assert!(output.contains(expected), "{line}: {output}");
}

#[track_caller]
fn fails(fixture: &Fixture, line: &str, expected: &str) {
    let output = fixture.run(line).expect_err(line);
    assert!(output.contains(expected), "{line}: {output}");
}

#[track_caller]
fn json(fixture: &Fixture, line: &str) -> Value {
    serde_json::from_str(&fixture.run(&format!("{line} --json")).expect(line)).expect(line)
}

/// One field of each object in the array that `line` prints.
#[track_caller]
fn column(fixture: &Fixture, line: &str, field: &str) -> Vec<Value> {
    json(fixture, line).as_array().expect(line).iter().map(|object| object[field].clone()).collect()
}

/// The group `both` is at the start of the fixed topic `a` with 3 records, and of the elastic `b` with 5. The group
/// `one` is at the end of `a`.
fn create_groups(fixture: &Fixture) {
    for line in [
        "topic create a --partitions 1",
        "topic create b",
        "produce a --sample 3",
        "produce b --sample 5",
        "group create a both",
        "group create b both",
        "group create a one --to-end",
    ] {
        fixture.run(line).expect(line);
    }
}

#[test]
fn a_group_is_described_and_explained_on_all_of_its_topics() {
    let fixture = &Fixture::new();
    let _broker = fixture.start();
    create_groups(fixture);
    assert_eq!(column(fixture, "group describe both", "lag"), [3, 5]);
    assert_eq!(column(fixture, "group describe one", "topic"), ["a"]);
    assert_eq!(column(fixture, "explain group both", "topic"), ["a", "b"]);
    prints(fixture, "group describe both", "topic\tb\nstate\t");
    prints(fixture, "explain group both", "topic\tb\nverdict\t");
    for line in ["group describe b both", "group describe both --topic b", "groups --describe b --group both"]
    {
        assert_eq!(json(fixture, line)["lag"], 5, "{line}");
    }
    prints(fixture, "group describe b --json both", r#""lag":5"#);
    assert!(json(fixture, "explain group b both")["verdict"].is_string());

    fails(fixture, "group describe boht", "Did you mean \"both\"?");
    fails(fixture, "explain group a", "It is a topic");
    fails(fixture, "group skip both a", "It is a group");
    fails(fixture, "group describe a both --topic b", "cannot be used with");
}

#[test]
fn a_group_is_found_before_its_first_commit() {
    let fixture = &Fixture::new();
    let _broker = fixture.start();
    create_groups(fixture);
    // The member never finishes its first record, until the broker's directory is gone.
    let wait = "while test -d raft; do sleep 0.1; done";
    let mut consumer = fixture.client(&["consume", "b", "--group", "new", "--exec", wait]);
    let mut consumer = consumer.current_dir(&fixture.dir).spawn().unwrap();
    wait_for("the member", || fixture.run("group describe b new").is_ok());
    let described = fixture.run("group describe new");
    let listed = fixture.run("group list --group new");
    consumer.kill().unwrap();
    consumer.wait().unwrap();
    assert_eq!(listed.unwrap(), "");
    assert!(described.unwrap().starts_with("topic\tb\n"));
}

#[test]
fn an_incomplete_search_does_not_pass_for_a_missing_group() {
    let failing = FakeBroker::scripted(|request| match request {
        Request::DescribeGroup { .. } => ScriptAction::Refuse(Reason::UnknownApiKey),
        _ => ScriptAction::Serve,
    });
    let output = run(&failing.topic("a"), &["group", "describe", "g"], None);
    assert!(text(&output.stderr).contains("cannot tell whether the group reads topic \"a\""), "{output:?}");

    let large = FakeBroker::scripted(|_| ScriptAction::Serve);
    large
        .with(|state| state.topics.extend((0..=500).map(|number| (format!("t{number}").into(), Vec::new()))));
    let output = run(&large, &["group", "describe", "g"], None);
    assert!(text(&output.stderr).contains("among more than 500 topics"), "{output:?}");
}

#[test]
fn a_group_is_reset_and_deleted_on_all_of_its_topics_or_on_none() {
    let fixture = &Fixture::new();
    let _broker = fixture.start();
    create_groups(fixture);
    assert_eq!(column(fixture, "group reset both --to-end --dry-run", "lag_after"), [0, 0]);
    fails(fixture, "group reset both --to-end", "on topics \"a\", \"b\" will go from 8 to 0");
    fails(fixture, "group reset both --all-topics --to-group one --yes", "nothing changed: on topic \"b\"");
    fails(fixture, "group reset both --partition 0 --to-offset 1 --yes", "choose one with --topic");
    fails(fixture, "group split both", "choose one with --topic");
    fails(fixture, "group delete both", "on topics \"a\", \"b\"");
    assert_eq!(column(fixture, "group describe both", "lag"), [3, 5]);

    prints(fixture, "group reset one --partition 0 --to-offset 1 --yes", "lag 0 before, 2 after");
    prints(fixture, "group reset both --topic b --to-end --yes", "lag 5 before, 0 after");
    assert_eq!(column(fixture, "group reset both --all-topics --to-latest --yes", "lag_before"), [3, 0]);
    assert_eq!(column(fixture, "group describe both", "lag"), [0, 0]);
    assert_eq!(column(fixture, "group delete both --all-topics --yes", "topic"), ["a", "b"]);
    assert_eq!(column(fixture, "groups", "group"), ["one"]);
}

#[test]
fn a_script_with_an_empty_variable_changes_no_group() {
    let fixture = &Fixture::new();
    let _broker = fixture.start();
    create_groups(fixture);
    fixture.run("group create b b").unwrap();
    for command in ["group reset --to-latest --yes", "group delete --yes"] {
        fails(
            fixture,
            &format!("{command} both"),
            "topics \"a\", \"b\", so --yes needs --topic or --all-topics",
        );
    }
    for command in ["group reset --to-latest --yes", "group delete --yes", "group split --yes"] {
        fails(fixture, &format!("{command} a"), "It is a topic");
        fails(fixture, &format!("{command} b"), "\"b\" names both a topic and a group");
        for names in [&["", "both"][..], &["", ""], &[""]] {
            let error = outcome(fixture.cli(command).args(names)).unwrap_err();
            assert!(error.contains("cannot be empty"), "{command} {names:?}: {error}");
        }
    }
    for command in ["group reset --to-latest --yes b", "group delete --yes b"] {
        let error = outcome(fixture.cli(command).arg("")).unwrap_err();
        assert!(error.contains("no_such_group"), "{command}: {error}");
    }
    assert_eq!(column(fixture, "group reset both --to-end --dry-run --yes", "lag_before"), [3, 5]);
    prints(fixture, "group reset b --topic b --to-end --yes", "lag 5 before, 0 after");

    // The start of a topic's name is not a topic's name.
    fixture.run("topic create one-more").unwrap();
    prints(fixture, "group reset one --to-start --yes", "lag 0 before, 3 after");
    prints(fixture, "group delete one --yes", "deleted group \"one\" on topic \"a\"");
}

#[test]
fn a_script_with_an_empty_variable_changes_no_acl() {
    let fixture = &Fixture::new();
    let _broker = fixture.start();
    fixture.run("acl grant alice consume *").unwrap();
    let before = fixture.run("acl list").unwrap();
    for words in ["alice produce", "alice write", "alice write --topic", "alice consume --group"] {
        let line = format!("acl grant {words}");
        fails(fixture, &line, "required");
        outcome(fixture.cli(&line).arg("")).expect_err(&line);
    }
    fails(fixture, "acl revoke alice consume", "required");
    // Revoking what was never granted need not fail.
    let _ = outcome(fixture.cli("acl revoke alice consume --topic").arg(""));
    assert_eq!(fixture.run("acl list").unwrap(), before);
}

#[test]
fn a_reset_that_fails_halfway_says_what_it_did() {
    let fake = FakeBroker::scripted(|request| match request {
        Request::ResetGroup(reset) if !reset.dry_run && reset.topic == Some("b".into()) => {
            ScriptAction::Refuse(Reason::GroupActive)
        }
        _ => ScriptAction::Serve,
    });
    let fake = fake.topic("a").topic("b").topic("c");
    fake.with(|state| state.positions.extend(["a", "b", "c"].map(|topic| ((topic.into(), "g".into()), 7))));
    let output = run(&fake, &["group", "reset", "g", "--all-topics", "--to-start", "--yes"], None);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(text(&output.stdout).lines().count(), 1, "{output:?}");
    for part in ["group_active", "was reset on topic \"a\"", "unchanged on topic \"c\"", "on topic \"b\": "] {
        assert!(text(&output.stderr).contains(part), "{output:?}");
    }
    assert_eq!(fake.with(|state| Vec::from_iter(state.positions.values().copied())), [0, 7, 7]);
}

#[test]
fn topics_partitions_and_nodes_are_explained() {
    let fixture = &Fixture::new();
    let _broker = fixture.start();
    for line in ["topic create my-t --partitions 3", "topic create e", "range split e 0 --yes"] {
        fixture.run(line).expect(line);
    }
    prints(fixture, "explain topic my-t", "detail\t3 partition(s), ");
    let explained = json(fixture, "explain topic e");
    let ranges =
        Vec::from_iter(explained["ranges"].as_array().unwrap().iter().map(|range| range["range"].clone()));
    assert_eq!(ranges, [1, 2]);
    for line in ["explain partition my-t 2", "explain partition my-t-2"] {
        prints(fixture, line, "verdict\t");
    }
    fails(fixture, "explain partition my-t 3", "its last one is 2");
    fails(fixture, "explain partition my-t", "give a partition's number");
    fails(fixture, "explain partition e 0", "The topic is elastic");
    fails(fixture, "explain topic my-y", "Did you mean \"my-t\"?");

    let names = column(fixture, "node list", "name");
    assert_eq!(names, [json(fixture, "cluster status")["nodes"][0]["name"].clone()]);
    let name = names[0].as_str().unwrap();
    assert_eq!(fixture.run("node list").unwrap().split('\t').next(), Some(name));
    prints(fixture, &format!("node describe {name}"), "verdict\t");
    fails(fixture, "node drain absent", "Operation: cluster drain");
    assert_eq!(fixture.run("version").unwrap(), fixture.run("--version").unwrap());
}

#[test]
fn a_topic_is_created_with_all_of_its_configs_or_not_at_all() {
    let fixture = &Fixture::new();
    let _broker = fixture.start();
    let create =
        "topics --create --topic t --partitions 2 --replication-factor 1 --config cleanup.policy=compact";
    fails(fixture, &format!("{create} --config retention.sm=1"), "retention.sm");
    fails(fixture, &format!("{create} --config segment.ms=soon"), "segment.ms");
    fails(
        fixture,
        &format!("{create} --config retention.ms=1000 --retention 1d"),
        "retention.ms is given twice",
    );
    assert_eq!(fixture.run("topics").unwrap(), "");

    prints(fixture, &format!("{create} --config retention.ms=2d --config retention.bytes=1000"), "created");
    let values = || {
        let settings = json(fixture, "topic describe t")["settings"].clone();
        ["cleanup.policy", "retention.bytes"].map(|name| settings[name].clone())
    };
    assert_eq!(values(), ["compact", "1000"]);
    prints(fixture, "config get retention.ms --topic t", "172800000");
    prints(
        fixture,
        "topic alter t --config retention.bytes=default --config cleanup.policy=delete",
        "altered",
    );
    assert_eq!(values(), [Value::from("delete"), Value::Null]);
}

#[test]
fn what_is_granted_is_checked_and_revoked_in_the_same_words() {
    let fixture = &Fixture::new();
    let _broker = fixture.start();
    fixture.run("user create ann Correct-Horse-42").unwrap();
    // A transactional id is open to all until a grant reserves it.
    fixture.run("acl grant bob transaction x").unwrap();
    let check = |words: &str| fixture.cli(&format!("acl check ann {words}")).output().unwrap().status.code();
    for words in [
        "produce t",
        "consume --topic t",
        "manage t",
        "transaction x",
        "write t",
        "DescribeConfigs t",
        "AlterConfigs --topic t",
        "alter --cluster",
    ] {
        assert_eq!(check(words), Some(2), "{words}");
        fixture.run(&format!("acl grant User:ann {words}")).expect(words);
        assert_eq!(check(words), Some(0), "{words}");
        fixture.run(&format!("acl revoke ann {words}")).expect(words);
        assert_eq!(check(words), Some(2), "{words}");
    }

    fixture.run("acl grant bob consume --group g").unwrap();
    prints(fixture, "acl list bob", "group\tg\n");
    assert_eq!(check("group g"), Some(2), "the grant has reserved the group");
    fixture.run("acl grant ann delete t").unwrap();
    assert_eq!(check("manage t"), Some(2), "managing takes more than one operation");
    fails(fixture, "acl check ann prodce t", "Did you mean \"produce\"?");
    fails(fixture, "acl grant ann manage --group g", "manage applies to a topic");
    fails(fixture, "acl grant ann write --group g", "a group has only these operations");
    fails(fixture, "acl grant ann produce", "PATTERN");
}
