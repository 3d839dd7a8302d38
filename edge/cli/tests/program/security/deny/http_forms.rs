//! The routes of the HTTP API, by the rules that stop them.

use serde_json::Value;

use super::{Denied, Outcome, RULES};
use crate::http::client::Http;

/// A line that is not indented names the rule for the requests below it: method, path and body.
const ROUTES: &str = include_str!("http_forms.txt");
const NO_RULE: &str = "No rule";
const PARAMETERS: &[(&str, &str)] = &[
    ("{topic}", "t"),
    ("{group}", "g"),
    ("{range}", "0"),
    ("{partition}", "0"),
    ("{offset}", "0"),
    ("{segment}", "0"),
    ("{round}", "1"),
    ("{id}", "00000000000000000000000000000001"),
    ("{node}", "n1"),
    ("{flag}", "absent"),
    ("{name}", "absent"),
    ("{username}", "absent"),
];

fn routes_under(heading: &str) -> impl Iterator<Item = [&'static str; 3]> {
    let lines = ROUTES.lines().skip_while(move |line| *line != heading).skip(1);
    lines.map_while(|line| {
        let mut parts = line.strip_prefix("  ")?.splitn(3, ' ');
        Some([(); 3].map(|()| parts.next().unwrap_or_default()))
    })
}

#[test]
fn every_route_is_listed() {
    let mut listed: Vec<[&str; 3]> = routes_under(NO_RULE).collect();
    for rule in RULES {
        listed.extend(routes_under(&format!("{rule:?}")));
    }
    let document = include_str!("../../../../../../docs/reference/openapi.json");
    let document: Value = serde_json::from_str(document).unwrap();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys() {
            let is_listed = listed.iter().any(|[verb, target, _]| {
                verb.eq_ignore_ascii_case(method) && target.split('?').next() == path.strip_prefix("/api/v1")
            });
            assert!(is_listed, "{method} {path}");
        }
    }
}

pub(super) fn attempt(client: &Http, denied: Denied) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for [method, path, body] in routes_under(&format!("{denied:?}")) {
        let path =
            PARAMETERS.iter().fold(format!("/api/v1{path}"), |path, (name, value)| path.replace(name, value));
        let response = client.send(method, &path, body);
        let shown = format!("{method} {path}: {} {}", response.status, response.body);
        outcomes.push(Outcome { is_denied: response.status == 403, shown });
    }
    outcomes
}
