//! What a run measures, and the limits that make it fail.

use std::fmt;

/// How many times a node's work may grow from a small cluster to a large one.
const GROWTH_MAX: f64 = 2.0;

#[derive(Clone, Debug, PartialEq)]
pub struct Figure {
    pub name: String,
    pub value: f64,
    pub limit: Option<f64>,
}

impl Figure {
    #[must_use]
    pub fn is_excessive(&self) -> bool {
        self.limit.is_some_and(|limit| self.value > limit)
    }
}

/// A row of a table.
impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = self.limit.map(|limit| format!("{limit:.2}")).unwrap_or_default();
        let verdict = if self.is_excessive() { " EXCEEDED" } else { "" };
        write!(f, "| {} | {:.2} | {limit}{verdict} |", self.name, self.value)
    }
}

/// Collects the figures. A run goes on after an excess, so that it reports all of them.
pub(super) struct Figures<'a> {
    pub(super) all: Vec<Figure>,
    /// Those of a smaller cluster, if there are any.
    pub(super) smaller: &'a [Figure],
    pub(super) on_figure: &'a mut dyn FnMut(&Figure),
}

impl Figures<'_> {
    pub(super) fn note(&mut self, name: &str, value: f64) {
        self.add(name, value, None);
    }

    pub(super) fn limit(&mut self, name: &str, value: f64, limit: f64) {
        self.add(name, value, Some(limit));
    }

    /// For work that must not follow the size of the cluster.
    pub(super) fn limit_growth(&mut self, name: &str, value: f64) {
        assert!(value > 0.0, "nothing counts the {name}");
        let smaller = self.smaller.iter().find(|figure| figure.name == name);
        self.add(name, value, smaller.map(|figure| figure.value * GROWTH_MAX));
    }

    fn add(&mut self, name: &str, value: f64, limit: Option<f64>) {
        let figure = Figure { name: name.to_owned(), value, limit };
        (self.on_figure)(&figure);
        self.all.push(figure);
    }
}
