//! The iterators of maps and sets. Each yields a part of the rows of one [`Rows`].

#![expect(clippy::question_mark, reason = "`?` would compile two more functions for each type of row")]

use std::{slice, vec};

/// The rows of `front`, then of each chunk in `middle`, then of `back`.
#[derive(Clone)]
pub(super) struct Rows<Chunks, Chunk> {
    front: Chunk,
    middle: Chunks,
    back: Chunk,
}

impl<Chunks, Chunk> Rows<Chunks, Chunk>
where
    Chunks: DoubleEndedIterator<Item: IntoIterator<IntoIter = Chunk>>,
    Chunk: DoubleEndedIterator + Default,
{
    pub(super) fn new<Part: IntoIterator<IntoIter = Chunk>>(front: Part, middle: Chunks, back: Part) -> Self {
        Self { front: front.into_iter(), middle, back: back.into_iter() }
    }

    pub(super) fn all(middle: Chunks) -> Self {
        Self { front: Chunk::default(), middle, back: Chunk::default() }
    }

    fn next(&mut self) -> Option<Chunk::Item> {
        if let row @ Some(_) = self.front.next() {
            return row;
        }
        let Some(chunk) = self.middle.next() else { return self.back.next() };
        self.front = chunk.into_iter();
        self.front.next()
    }

    fn next_back(&mut self) -> Option<Chunk::Item> {
        if let row @ Some(_) = self.back.next_back() {
            return row;
        }
        let Some(chunk) = self.middle.next_back() else { return self.front.next_back() };
        self.back = chunk.into_iter();
        self.back.next_back()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.front.size_hint().0, None)
    }
}

/// All rows of a map, whose number is known.
#[derive(Clone)]
pub(super) struct Counted<Chunks, Chunk> {
    rows: Rows<Chunks, Chunk>,
    left: usize,
}

impl<Chunks, Chunk> Counted<Chunks, Chunk>
where
    Chunks: DoubleEndedIterator<Item: IntoIterator<IntoIter = Chunk>>,
    Chunk: DoubleEndedIterator + Default,
{
    pub(super) fn new(chunks: Chunks, left: usize) -> Self {
        Self { rows: Rows::all(chunks), left }
    }

    fn next(&mut self) -> Option<Chunk::Item> {
        self.left = self.left.saturating_sub(1);
        self.rows.next()
    }

    fn next_back(&mut self) -> Option<Chunk::Item> {
        self.left = self.left.saturating_sub(1);
        self.rows.next_back()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

type Shared<'a, Row> = Counted<slice::Iter<'a, Vec<Row>>, slice::Iter<'a, Row>>;
type Mutable<'a, Row> = Counted<slice::IterMut<'a, Vec<Row>>, slice::IterMut<'a, Row>>;
type Owned<Row> = Counted<vec::IntoIter<Vec<Row>>, vec::IntoIter<Row>>;
type SharedPart<'a, Row> = Rows<slice::Iter<'a, Vec<Row>>, slice::Iter<'a, Row>>;
type MutablePart<'a, Row> = Rows<slice::IterMut<'a, Vec<Row>>, slice::IterMut<'a, Row>>;

/// Declares an iterator that maps each row to an item.
macro_rules! iterator {
    ($name:ident $(<$life:lifetime>)?, $rows:ident, $item:ty, $row:pat => $part:expr) => {
        #[must_use]
        pub struct $name<$($life,)? K, V>(pub(super) $rows<$($life,)? (K, V)>);

        impl<$($life,)? K, V> Iterator for $name<$($life,)? K, V> {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                let Some($row) = self.0.next() else { return None };
                Some($part)
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                self.0.size_hint()
            }

            fn last(mut self) -> Option<$item> {
                self.next_back()
            }
        }

        impl<$($life,)? K, V> DoubleEndedIterator for $name<$($life,)? K, V> {
            fn next_back(&mut self) -> Option<$item> {
                let Some($row) = self.0.next_back() else { return None };
                Some($part)
            }
        }
    };
}

iterator!(Iter<'a>, Shared, (&'a K, &'a V), (key, value) => (key, value));
iterator!(Keys<'a>, Shared, &'a K, (key, _) => key);
iterator!(Values<'a>, Shared, &'a V, (_, value) => value);
iterator!(IterMut<'a>, Mutable, (&'a K, &'a mut V), (key, value) => (key, value));
iterator!(ValuesMut<'a>, Mutable, &'a mut V, (_, value) => value);
iterator!(IntoIter, Owned, (K, V), row => row);
iterator!(IntoKeys, Owned, K, (key, _) => key);
iterator!(IntoValues, Owned, V, (_, value) => value);
iterator!(Range<'a>, SharedPart, (&'a K, &'a V), (key, value) => (key, value));
iterator!(RangeKeys<'a>, SharedPart, &'a K, (key, _) => key);
iterator!(RangeMut<'a>, MutablePart, (&'a K, &'a mut V), (key, value) => (key, value));

impl<K, V> ExactSizeIterator for Iter<'_, K, V> {}
impl<K, V> ExactSizeIterator for Keys<'_, K, V> {}
impl<K, V> ExactSizeIterator for Values<'_, K, V> {}
impl<K, V> ExactSizeIterator for IterMut<'_, K, V> {}
impl<K, V> ExactSizeIterator for ValuesMut<'_, K, V> {}
impl<K, V> ExactSizeIterator for IntoIter<K, V> {}
impl<K, V> ExactSizeIterator for IntoKeys<K, V> {}
impl<K, V> ExactSizeIterator for IntoValues<K, V> {}

/// Deriving `Clone` would require it of the keys and values.
macro_rules! cloneable {
    ($($name:ident),*) => {$(
        impl<K, V> Clone for $name<'_, K, V> {
            fn clone(&self) -> Self {
                Self(self.0.clone())
            }
        }
    )*};
}

cloneable!(Iter, Keys, Values, Range, RangeKeys);
