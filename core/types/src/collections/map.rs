//! An ordered map, stored as a sorted list that is cut into chunks.
//!
//! Keys ascend within each chunk and from one chunk to the next. No chunk is empty, unless it is the only one.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Bound, Index, RangeBounds};

use super::entry::{Entry, OccupiedEntry, VacantEntry};
use super::iter::{
    Counted, IntoIter, IntoKeys, IntoValues, Iter, IterMut, Keys, Range, RangeMut, Rows, Values, ValuesMut,
};

/// A replacement for `BTreeMap`, whose documentation describes the methods.
///
/// A small map is one sorted `Vec`. In a large one, a lookup is two binary searches, and a change shifts the rows of
/// one chunk: about a hundred in a map of a million, whatever the keys are. Unlike in a tree, `min` and `max` of an
/// iterator visit every row, and `collect` keeps the first of equal keys, with the last value.
#[derive(Clone)]
pub struct SortedMap<K, V> {
    pub(super) chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// Where a row is, or would be inserted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    chunk: usize,
    row: usize,
}

impl<K: Ord, V> SortedMap<K, V> {
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let Ok(place) = self.find(key) else { return None };
        Some(&self.row(place).1)
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let Ok(place) = self.find(key) else { return None };
        let (key, value) = self.row(place);
        Some((key, value))
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let Ok(place) = self.find(key) else { return None };
        Some(self.value_mut(place))
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok(place) => Some(std::mem::replace(self.value_mut(place), value)),
            Err(place) => {
                self.insert_at(place, (key, value));
                None
            }
        }
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let Ok(place) = self.find(key) else { return None };
        Some(self.remove_at(place).1)
    }

    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let Ok(place) = self.find(key) else { return None };
        Some(self.remove_at(place))
    }

    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        match self.find(&key) {
            Ok(place) => Entry::Occupied(OccupiedEntry { map: self, place }),
            Err(place) => Entry::Vacant(VacantEntry { map: self, place, key }),
        }
    }

    /// A range that ends before its start is empty.
    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Range<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let [start, end] = self.places(range.start_bound(), range.end_bound());
        Range(match self.chunks.get(start.chunk..end.chunk + 1) {
            Some([only]) => Rows::new(&only[start.row..end.row], Default::default(), &[]),
            Some([first, middle @ .., last]) => {
                Rows::new(&first[start.row..], middle.iter(), &last[..end.row])
            }
            _ => Rows::all(Default::default()),
        })
    }

    pub fn range_mut<Q: Ord + ?Sized, R: RangeBounds<Q>>(&mut self, range: R) -> RangeMut<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let [start, end] = self.places(range.start_bound(), range.end_bound());
        RangeMut(match self.chunks.get_mut(start.chunk..end.chunk + 1) {
            Some([only]) => Rows::new(&mut only[start.row..end.row], Default::default(), &mut []),
            Some([first, middle @ .., last]) => {
                Rows::new(&mut first[start.row..], middle.iter_mut(), &mut last[..end.row])
            }
            _ => Rows::all(Default::default()),
        })
    }

    /// Removes and returns the rows from `key` on. Takes time in proportion to the number of their chunks.
    pub fn split_off<Q: Ord + ?Sized>(&mut self, key: &Q) -> Self
    where
        K: Borrow<Q>,
    {
        let (Ok(place) | Err(place)) = self.find(key);
        if place == Place::default() {
            return std::mem::take(self);
        }
        let mut chunks = self.chunks.split_off(place.chunk + 1);
        let rest = self.chunks[place.chunk].split_off(place.row);
        if !rest.is_empty() {
            chunks.insert(0, rest);
        }
        if place.row == 0 {
            self.chunks.pop();
        }
        let len = chunks.iter().map(Vec::len).sum();
        self.len -= len;
        Self { chunks, len }
    }

    pub fn append(&mut self, other: &mut Self) {
        self.extend(std::mem::take(other));
    }

    // The search loops are written out: those of slices would compile several more functions for each type.
    #[inline(never)]
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Place, Place>
    where
        K: Borrow<Q>,
    {
        let chunks = self.chunks.as_slice();
        if self.len == 0 {
            return Err(Place::default());
        }
        let mut chunk = 0;
        let mut end = chunks.len();
        while end - chunk > 1 {
            let middle = (chunk + end) / 2;
            if chunks[middle].as_slice()[0].0.borrow().cmp(key).is_le() {
                chunk = middle;
            } else {
                end = middle;
            }
        }
        let rows = chunks[chunk].as_slice();
        let mut row = 0;
        let mut end = rows.len();
        while row < end {
            let middle = (row + end) / 2;
            match rows[middle].0.borrow().cmp(key) {
                Ordering::Less => row = middle + 1,
                Ordering::Equal => return Ok(Place { chunk, row: middle }),
                Ordering::Greater => end = middle,
            }
        }
        Err(Place { chunk, row })
    }

    /// The start and the exclusive end of a range, in order.
    #[inline(never)]
    fn places<Q: Ord + ?Sized>(&self, start: Bound<&Q>, end: Bound<&Q>) -> [Place; 2]
    where
        K: Borrow<Q>,
    {
        let start = match start {
            Bound::Included(key) => Place::before(self.find(key)),
            Bound::Excluded(key) => Place::after(self.find(key)),
            Bound::Unbounded => Place::default(),
        };
        let end = match end {
            Bound::Included(key) => Place::after(self.find(key)),
            Bound::Excluded(key) => Place::before(self.find(key)),
            Bound::Unbounded => self.end(),
        };
        [start, end.max(start)]
    }
}

impl<K, V> SortedMap<K, V> {
    /// The least size at which a chunk splits. Large rows take longer to shift.
    const CHUNK_ROWS: usize = if size_of::<(K, V)>() <= 64 { 32 } else { 16 };
    /// The capacity of a new map, which most never outgrow.
    const FIRST_ROWS: usize = 10;

    #[must_use]
    pub const fn new() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }

    pub fn first_entry(&mut self) -> Option<OccupiedEntry<'_, K, V>> {
        if self.is_empty() { None } else { Some(OccupiedEntry { map: self, place: Place::default() }) }
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        if self.is_empty() { None } else { Some(self.remove_at(Place::default())) }
    }

    pub fn pop_last(&mut self) -> Option<(K, V)> {
        let end = self.end();
        Some(self.remove_at(Place { row: end.row.checked_sub(1)?, ..end }))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.retain_rows(&mut |(key, value)| keep(key, value));
    }

    /// Compiled once for each type of map, not for each caller.
    #[inline(never)]
    fn retain_rows(&mut self, keep: &mut dyn FnMut(&mut (K, V)) -> bool) {
        let has_several = self.chunks.len() > 1;
        self.len = 0;
        for rows in &mut self.chunks {
            rows.retain_mut(&mut *keep);
            self.len += rows.len();
            if has_several {
                shrink_if_sparse(rows);
            }
        }
        if has_several {
            self.chunks.retain(|rows| !rows.is_empty());
        }
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter(Counted::new(self.chunks.iter(), self.len))
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut(Counted::new(self.chunks.iter_mut(), self.len))
    }

    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter().0)
    }

    pub fn values(&self) -> Values<'_, K, V> {
        Values(self.iter().0)
    }

    pub fn values_mut(&mut self) -> ValuesMut<'_, K, V> {
        ValuesMut(self.iter_mut().0)
    }

    pub fn into_keys(self) -> IntoKeys<K, V> {
        IntoKeys(self.into_iter().0)
    }

    pub fn into_values(self) -> IntoValues<K, V> {
        IntoValues(self.into_iter().0)
    }

    pub(super) fn row(&self, place: Place) -> &(K, V) {
        &self.chunks.as_slice()[place.chunk].as_slice()[place.row]
    }

    pub(super) fn value_mut(&mut self, place: Place) -> &mut V {
        &mut self.chunks.as_mut_slice()[place.chunk].as_mut_slice()[place.row].1
    }

    fn end(&self) -> Place {
        match self.chunks.as_slice() {
            [] => Place::default(),
            [earlier @ .., last] => Place { chunk: earlier.len(), row: last.len() },
        }
    }

    /// Returns the place of the new row, which differs from `place` if the chunk was split.
    #[inline(never)]
    pub(super) fn insert_at(&mut self, mut place: Place, row: (K, V)) -> Place {
        if self.chunks.is_empty() {
            self.chunks.insert(0, Vec::with_capacity(Self::FIRST_ROWS));
        }
        let chunk_count = self.chunks.len();
        let rows = &mut self.chunks.as_mut_slice()[place.chunk];
        if rows.len() >= Self::CHUNK_ROWS
            && let Some(cut) = place.cut(rows.len(), chunk_count)
        {
            let upper = rows.split_off(cut);
            self.chunks.insert(place.chunk + 1, upper);
            if place.row >= cut {
                place = Place { chunk: place.chunk + 1, row: place.row - cut };
            }
        }
        self.chunks.as_mut_slice()[place.chunk].insert(place.row, row);
        self.len += 1;
        place
    }

    #[inline(never)]
    pub(super) fn remove_at(&mut self, place: Place) -> (K, V) {
        let rows = &mut self.chunks.as_mut_slice()[place.chunk];
        let row = rows.remove(place.row);
        self.len -= 1;
        if rows.is_empty() && self.len > 0 {
            self.chunks.remove(place.chunk);
        } else if self.len > rows.len() {
            shrink_if_sparse(rows);
        }
        row
    }
}

/// Chunks never merge, so they return their memory. A map's only chunk keeps it for the next rows.
fn shrink_if_sparse<Row>(rows: &mut Vec<Row>) {
    if rows.len() * 4 <= rows.capacity() {
        rows.shrink_to(rows.len() * 2);
    }
}

impl Place {
    #[inline]
    fn before(found: Result<Self, Self>) -> Self {
        let (Ok(place) | Err(place)) = found;
        place
    }

    #[inline]
    fn after(found: Result<Self, Self>) -> Self {
        match found {
            Ok(place) => Self { row: place.row + 1, ..place },
            Err(place) => place,
        }
    }

    /// Where to split a chunk of `row_count` rows before an insertion here, if it is full.
    fn cut(self, row_count: usize, chunk_count: usize) -> Option<usize> {
        // A split shifts the list of chunks. Chunks grow with that list, so that this costs an insertion no more, on
        // average, than shifting its own chunk.
        if row_count * row_count < chunk_count {
            return None;
        }
        // Ascending keys are common, and leave full chunks behind.
        let is_last = self.chunk + 1 == chunk_count && self.row == row_count;
        Some(if is_last { row_count } else { row_count / 2 })
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

// Equal maps may be cut differently, so these traits are not derived.
impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: PartialOrd, V: PartialOrd> PartialOrd for SortedMap<K, V> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.iter().partial_cmp(other)
    }
}

impl<K: Ord, V: Ord> Ord for SortedMap<K, V> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.iter().cmp(other)
    }
}

impl<K: Hash, V: Hash> Hash for SortedMap<K, V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len.hash(state);
        for row in self {
            row.hash(state);
        }
    }
}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    #[track_caller]
    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the key is in the map")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, rows: I) {
        for (key, value) in rows {
            self.insert(key, value);
        }
    }
}

impl<'a, K: Ord + Copy, V: Copy> Extend<(&'a K, &'a V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (&'a K, &'a V)>>(&mut self, rows: I) {
        for (key, value) in rows {
            self.insert(*key, *value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(rows: I) -> Self {
        let mut map = Self::new();
        map.extend(rows);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SortedMap<K, V> {
    fn from(rows: [(K, V); N]) -> Self {
        Self::from_iter(rows)
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        IntoIter(Counted::new(self.chunks.into_iter(), self.len))
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}
