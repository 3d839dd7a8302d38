//! How a setting of the table appears among the server's environment variables.

use super::{OFF, is_true};

/// The variable that gives a setting its value at startup. Its default is that of the row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Variable {
    /// Without `MALACHI_`, like the other names here.
    pub name: &'static str,
    /// Its description in the settings reference.
    pub help: &'static str,
    pub place: Place,
    pub syntax: Syntax,
    /// An older name that is still accepted.
    pub alias: Option<&'static str>,
    /// Another variable. This one has no effect while that one is false or unset.
    pub needs: Option<&'static str>,
    /// Whether most production deployments set or review it.
    pub is_basic: bool,
    /// Whether this switch is on by default, unless the server runs in production.
    pub is_on_outside_production: bool,
    /// Whether this switch is on by default if the server runs in production.
    pub is_on_in_production: bool,
}

/// Where the settings reference and `malachi config show` list a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// First in the section with this title.
    Opens(&'static str),
    /// Right after this variable.
    After(&'static str),
}

/// The values that a variable takes. Bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// Those of the row's [`Kind`](super::Kind). A limit is off if the variable is unset.
    OfKind,
    Integer(u64, u64),
    /// A duration, which may have a unit.
    Millis(u64, u64),
    /// A size, which may have a unit.
    Bytes(u64, u64),
    /// The words for `true` and for `false`.
    Words(&'static [&'static str; 2]),
}

pub(super) const fn variable(name: &'static str, place: Place, help: &'static str) -> Variable {
    Variable {
        name,
        help,
        place,
        syntax: Syntax::OfKind,
        alias: None,
        needs: None,
        is_basic: false,
        is_on_outside_production: false,
        is_on_in_production: false,
    }
}

impl Variable {
    /// A value of the setting, as this variable takes it. An empty text means unset.
    #[must_use]
    pub fn spell<'a>(&self, value: &'a str) -> &'a str {
        match self.syntax {
            Syntax::Words([on, _]) if is_true(value) => on,
            Syntax::Words([_, off]) => off,
            _ if is_true(value) => "true",
            _ if value == OFF => "",
            _ => value,
        }
    }

    pub(super) const fn takes(self, syntax: Syntax) -> Self {
        Self { syntax, ..self }
    }

    pub(super) const fn alias(self, name: &'static str) -> Self {
        Self { alias: Some(name), ..self }
    }

    pub(super) const fn needs(self, name: &'static str) -> Self {
        Self { needs: Some(name), ..self }
    }

    pub(super) const fn basic(self) -> Self {
        Self { is_basic: true, ..self }
    }

    pub(super) const fn on_in_production(self) -> Self {
        Self { is_on_in_production: true, ..self }
    }

    pub(super) const fn on_outside_production(self) -> Self {
        Self { is_on_outside_production: true, ..self }
    }
}
