//! Setting definitions and value parsing.
//!
//! A [`ValueType`] parses one value in isolation. Checks across settings are in `assemble`.

/// The definition of one setting.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting {
    /// The name without the `MALACHI_` prefix. The file key is its lower-case form.
    pub(crate) name: &'static str,
    pub(crate) value_type: ValueType,
    pub(crate) default: Option<&'static str>,
    /// The description in the configuration reference.
    pub(crate) doc: &'static str,
    /// Whether the value is masked in all output.
    pub(crate) secret: bool,
    pub(crate) effect: Effect,
}

/// Whether a setting has an effect in this build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Active,
    /// Validated, but the feature does not exist yet.
    NotImplemented,
    /// Accepted only for compatibility with another implementation.
    Ignored,
}

/// The syntax of a value, and how invalid input is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueType {
    /// 1 to 65535; the empty string is not "unset".
    Port,
    /// An integer in an inclusive range. Anything else is an error.
    Strict(u64, u64),
    /// An integer in an inclusive range. Trailing text is dropped, and text without leading digits yields the
    /// default, both with a warning.
    Lenient(u64, u64),
    /// `true` or `false`.
    Bool,
    /// Off unless the value is `true`.
    OptIn,
    /// On unless the value is `false`.
    OptOut,
    /// [`OptOut`](Self::OptOut) in production, [`OptIn`](Self::OptIn) elsewhere.
    OptOutInProduction,
    /// One of the listed values. Anything else is an error.
    Choice(&'static [&'static str]),
    /// One of the listed values, ignoring ASCII case. Anything else is an error.
    ChoiceAnyCase(&'static [&'static str]),
    /// One of the listed values. Anything else yields the default, with a warning.
    ChoiceOrDefault(&'static [&'static str]),
    /// Any text.
    Text,
    /// Comma-separated items, trimmed, with empty items dropped.
    List,
    /// A path, trimmed; blank counts as unset.
    Dir,
}

/// A parsed value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Unset,
    Number(u64),
    Flag(bool),
    Text(String),
    List(Vec<String>),
}

/// The result of parsing a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Parsed {
    pub(crate) value: Value,
    /// The value actually used, if it differs from the input. Triggers a warning.
    pub(crate) coerced_to: Option<String>,
}

impl ValueType {
    /// Parses `text`. The error describes the accepted values.
    pub(crate) fn parse(self, text: &str, default: Option<&str>, production: bool) -> Result<Parsed, String> {
        match self {
            Self::Port => match parse_integer(text) {
                Some(port @ 1..=65535) => exact(Value::Number(port)),
                Some(_) | None => Err(self.accepts()),
            },
            Self::Strict(min, max) => match parse_integer(text) {
                Some(n) if (min..=max).contains(&n) => exact(Value::Number(n)),
                Some(_) | None => Err(self.accepts()),
            },
            Self::Lenient(min, max) => self.parse_lenient(text, default, (min, max)),
            Self::Bool => match text {
                "true" => exact(Value::Flag(true)),
                "false" => exact(Value::Flag(false)),
                _ => Err(self.accepts()),
            },
            Self::OptIn => Ok(parse_flag(text, false)),
            Self::OptOut => Ok(parse_flag(text, true)),
            Self::OptOutInProduction => Ok(parse_flag(text, production)),
            Self::Choice(choices) => {
                let choice = choices.iter().find(|choice| **choice == text);
                choice.map_or_else(|| Err(self.accepts()), |choice| exact(Value::Text((*choice).to_owned())))
            }
            Self::ChoiceAnyCase(choices) => {
                let choice = choices.iter().find(|choice| choice.eq_ignore_ascii_case(text));
                choice.map_or_else(|| Err(self.accepts()), |choice| exact(Value::Text((*choice).to_owned())))
            }
            Self::ChoiceOrDefault(choices) if choices.contains(&text) => exact(Value::Text(text.to_owned())),
            Self::ChoiceOrDefault(_) => Ok(fallback(default)),
            Self::Text => exact(Value::Text(text.to_owned())),
            Self::List => {
                let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
                exact(Value::List(items.map(str::to_owned).collect()))
            }
            Self::Dir if text.trim().is_empty() => exact(default_value(self, default, production)),
            Self::Dir => exact(Value::Text(text.trim().to_owned())),
        }
    }

    fn parse_lenient(
        self,
        text: &str,
        default: Option<&str>,
        (min, max): (u64, u64),
    ) -> Result<Parsed, String> {
        let digits: String = text.chars().take_while(char::is_ascii_digit).collect();
        if digits.is_empty() {
            return Ok(Parsed { value: default_value(self, default, false), ..fallback(default) });
        }
        match digits.parse::<u64>() {
            Ok(n) if (min..=max).contains(&n) => {
                let coerced_to = (digits != text).then(|| n.to_string());
                Ok(Parsed { value: Value::Number(n), coerced_to })
            }
            Ok(_) | Err(_) => Err(self.accepts()),
        }
    }

    /// Describes the accepted values, phrased to follow "is not".
    pub(crate) fn accepts(self) -> String {
        match self {
            Self::Port => "a port from 1 to 65535".to_owned(),
            Self::Strict(min, max) | Self::Lenient(min, max) => format!("an integer {}", range(min, max)),
            Self::Bool | Self::OptIn | Self::OptOut | Self::OptOutInProduction => "true or false".to_owned(),
            Self::Choice(choices) | Self::ChoiceAnyCase(choices) | Self::ChoiceOrDefault(choices) => {
                let choices: Vec<&str> =
                    choices.iter().map(|choice| if choice.is_empty() { "empty" } else { choice }).collect();
                format!("one of {}", choices.join(", "))
            }
            Self::Text => "a string".to_owned(),
            Self::List => "a comma-separated list".to_owned(),
            Self::Dir => "a directory".to_owned(),
        }
    }
}

fn range(min: u64, max: u64) -> String {
    if max == u64::MAX { format!("from {min}") } else { format!("from {min} to {max}") }
}

/// Parses a setting's default.
pub(crate) fn default_value(value_type: ValueType, default: Option<&str>, production: bool) -> Value {
    let Some(text) = default else {
        return if value_type == ValueType::OptOutInProduction {
            Value::Flag(production)
        } else {
            Value::Unset
        };
    };
    match value_type {
        ValueType::Port | ValueType::Strict(..) | ValueType::Lenient(..) => {
            Value::Number(text.parse().expect("numeric settings have numeric defaults"))
        }
        ValueType::Bool | ValueType::OptIn | ValueType::OptOut | ValueType::OptOutInProduction => {
            Value::Flag(text == "true")
        }
        ValueType::Choice(_)
        | ValueType::ChoiceAnyCase(_)
        | ValueType::ChoiceOrDefault(_)
        | ValueType::Text
        | ValueType::Dir => Value::Text(text.to_owned()),
        ValueType::List => {
            Value::List(text.split(',').filter(|item| !item.is_empty()).map(str::to_owned).collect())
        }
    }
}

fn exact(value: Value) -> Result<Parsed, String> {
    Ok(Parsed { value, coerced_to: None })
}

fn fallback(default: Option<&str>) -> Parsed {
    let value = default.map_or(Value::Unset, |text| Value::Text(text.to_owned()));
    let coerced_to = default.map_or_else(|| "not set".to_owned(), str::to_owned);
    Parsed { value, coerced_to: Some(coerced_to) }
}

fn parse_flag(text: &str, default: bool) -> Parsed {
    let value = match text {
        "true" => true,
        "false" => false,
        _ => default,
    };
    let is_recognized = text.is_empty() || text == "true" || text == "false";
    Parsed { value: Value::Flag(value), coerced_to: (!is_recognized).then(|| value.to_string()) }
}

fn parse_integer(text: &str) -> Option<u64> {
    let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    if digits { text.parse().ok() } else { None }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn value(value_type: ValueType, text: &str) -> Option<Value> {
        value_type.parse(text, Some("7"), true).ok().map(|parsed| parsed.value)
    }

    #[test]
    fn strict_types_reject_malformed_input() {
        for text in ["", "0", "65536", "40 40", "+1", "0x10", " 80", "１"] {
            assert_eq!(value(ValueType::Port, text), None, "{text:?}");
        }
        assert_eq!(value(ValueType::Port, "65535"), Some(Value::Number(65535)));
        for text in ["", "4", "21", "10s", "-5", "18446744073709551616"] {
            assert_eq!(value(ValueType::Strict(5, 20), text), None, "{text:?}");
        }
        assert_eq!(value(ValueType::Strict(5, 20), "020"), Some(Value::Number(20)));
        for text in ["", "yes", "True", "1"] {
            assert_eq!(value(ValueType::Bool, text), None, "{text:?}");
        }
        assert_eq!(value(ValueType::Choice(&["a", ""]), ""), Some(Value::Text(String::new())));
        assert_eq!(value(ValueType::Choice(&["a"]), "A"), None);
        assert_eq!(value(ValueType::ChoiceAnyCase(&["cn"]), "CN"), Some(Value::Text("cn".to_owned())));
    }

    #[test]
    fn lenient_integer_is_coerced_with_a_warning() {
        let parse = |text| ValueType::Lenient(5, 20).parse(text, Some("7"), false);
        let number = |n, coerced: Option<&str>| {
            Ok(Parsed { value: Value::Number(n), coerced_to: coerced.map(str::to_owned) })
        };
        assert_eq!(parse("10"), number(10, None));
        assert_eq!(parse("10s"), number(10, Some("10")));
        assert_eq!(parse("x"), number(7, Some("7")));
        assert_eq!(parse(""), number(7, Some("7")));
        assert!(parse("21").unwrap_err().contains("from 5 to 20"));
        assert!(parse("99999999999999999999s").is_err());
        let none = ValueType::Lenient(0, u64::MAX).parse("x", None, false).unwrap();
        assert_eq!(none.value, Value::Unset);
    }

    #[test]
    fn flag_falls_back_to_its_default_with_a_warning() {
        let flag = |value_type: ValueType, text, production| {
            let parsed = value_type.parse(text, None, production).unwrap();
            (parsed.value == Value::Flag(true), parsed.coerced_to.is_some())
        };
        assert_eq!(flag(ValueType::OptIn, "true", false), (true, false));
        assert_eq!(flag(ValueType::OptIn, "yes", false), (false, true));
        assert_eq!(flag(ValueType::OptIn, "", false), (false, false));
        assert_eq!(flag(ValueType::OptOut, "false", false), (false, false));
        assert_eq!(flag(ValueType::OptOut, "no", false), (true, true));
        assert_eq!(flag(ValueType::OptOutInProduction, "", true), (true, false));
        assert_eq!(flag(ValueType::OptOutInProduction, "no", true), (true, true));
        assert_eq!(flag(ValueType::OptOutInProduction, "no", false), (false, true));
    }

    #[test]
    fn text_list_and_directory_values_parse() {
        assert_eq!(value(ValueType::Text, " a "), Some(Value::Text(" a ".to_owned())));
        let items = Value::List(vec!["a".to_owned(), "b c".to_owned()]);
        assert_eq!(value(ValueType::List, " a,, b c ,"), Some(items));
        assert_eq!(value(ValueType::Dir, " /x "), Some(Value::Text("/x".to_owned())));
        assert_eq!(value(ValueType::Dir, "  "), Some(Value::Text("7".to_owned())), "blank is unset");
    }
}
