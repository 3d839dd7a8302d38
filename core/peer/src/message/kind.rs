//! Wire numbers of message kinds.
//!
//! ```text
//! kind = category:4 bits number:12 bits      category 1 = one-way, 2 = request, 3 = reply to that request number
//! ```
//!
//! The category lets a node handle kinds from a newer build: it fails an unknown request as unsupported and
//! drops an unknown one-way message. Numbers are never reused.

use super::Kind;

const ONE_WAY: u16 = 0x1000;
const REQUEST: u16 = 0x2000;
const REPLY: u16 = 0x3000;
const CATEGORY_MASK: u16 = 0xf000;

/// A message's role in an RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    OneWay,
    Request,
    Reply,
}

impl Kind {
    #[must_use]
    pub fn category(self) -> Category {
        Category::of(self.number()).expect("every kind has a category")
    }
}

impl Category {
    /// The category of any kind number, known or not. `None` if the category bits are invalid.
    #[must_use]
    pub fn of(number: u16) -> Option<Self> {
        match number & CATEGORY_MASK {
            ONE_WAY => Some(Self::OneWay),
            REQUEST => Some(Self::Request),
            REPLY => Some(Self::Reply),
            _ => None,
        }
    }
}

/// The kind number of the reply to a request kind.
pub(crate) fn reply_kind(request: u16) -> u16 {
    request & !CATEGORY_MASK | REPLY
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_numbers_are_unique_and_every_request_has_a_reply() {
        for kind in Kind::ALL {
            assert_eq!(Kind::from_number(kind.number()), Some(kind));
            if kind.category() == Category::Request {
                let reply = Kind::from_number(reply_kind(kind.number()));
                assert!(reply.is_some_and(|reply| reply.category() == Category::Reply), "{kind:?}");
            }
        }
        assert_eq!(Category::of(0x0001), None);
        assert_eq!(Category::of(0x2fff), Some(Category::Request));
    }
}
