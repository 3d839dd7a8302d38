//! A macro for validated string newtypes.

/// Defines a newtype over `Arc<str>` from a type name, an error type with its message, and a validation
/// predicate.
macro_rules! text {
    ($(#[$doc:meta])* $name:ident, $(#[$error_doc:meta])* $error:ident($($message:tt)+), $is_good:expr) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(std::sync::Arc<str>);

        $(#[$error_doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
        #[error($($message)+)]
        pub struct $error;

        impl $name {
            /// Validates untrusted text.
            pub fn new(text: &[u8]) -> Result<Self, $error> {
                let text = std::str::from_utf8(text).map_err(|_| $error)?;
                let is_good: fn(&str) -> bool = $is_good;
                if is_good(text) { Ok(Self(text.into())) } else { Err($error) }
            }

            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        types::encode_as!($name => blob, |text| text.0.as_bytes(), |bytes| Self::new(&bytes).ok());

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

pub(super) use text;
