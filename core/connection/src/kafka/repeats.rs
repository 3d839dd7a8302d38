//! Requests that name one thing several times.

use types::collections::SortedMap;

/// Joins the items with equal keys into the first of them, so that nothing is dropped. Handled one by one, they
/// would multiply the response, or race with each other.
pub(super) fn merged<T, K: Ord>(items: Vec<T>, key: impl Fn(&T) -> K, join: impl Fn(&mut T, T)) -> Vec<T> {
    let mut indexes = SortedMap::<K, usize>::new();
    let mut firsts: Vec<T> = Vec::new();
    for item in items {
        let index = *indexes.entry(key(&item)).or_insert(firsts.len());
        match firsts.get_mut(index) {
            Some(first) => join(first, item),
            None => firsts.push(item),
        }
    }
    firsts
}

/// Adds `more` to a selection, where `None` selects everything.
pub(super) fn widen<T>(selection: &mut Option<Vec<T>>, more: Option<Vec<T>>) {
    match (selection.as_mut(), more) {
        (Some(selected), Some(more)) => selected.extend(more),
        _ => *selection = None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_mention_selects_what_any_mention_does() {
        let asked = vec![('b', Some(vec![1])), ('a', Some(vec![2])), ('b', Some(vec![3])), ('a', None)];
        let joined = merged(asked, |item| item.0, |first, later| widen(&mut first.1, later.1));
        assert_eq!(joined, [('b', Some(vec![1, 3])), ('a', None)]);
    }
}
