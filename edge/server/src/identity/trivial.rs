//! Recognizes the passwords that an attacker tries first. This is a floor, not a strength estimate.

/// The minimum length in NIST SP 800-63B.
const CHARS_MIN: usize = 8;
/// A password needs this many characters outside common words and sequences.
const OWN_CHARS_MIN: usize = 5;

const COMMON_WORDS: &str = "administrator admin password passwd pass changeme changeit change malachi \
    producer consumer app broker kafka secret letmein welcome iloveyou default guest root testing test user \
    login master monkey dragon football baseball sunshine princess superman trustno1 starwars whatever \
    computer internet hello example production spring summer autumn winter";
const SEQUENCES: &str =
    "01234567890 abcdefghijklmnopqrstuvwxyz qwertyuiop asdfghjkl zxcvbnm 1q2w3e4r5t6y 1qaz2wsx3edc qazwsxedc";

/// Why `password` is trivial for `user`, as a clause for an error message. `None` if it is not.
pub(super) fn problem(user: &[u8], password: &[u8]) -> Option<&'static str> {
    let password = lower_case(password);
    let period = (1..=password.len() / 2).find(|period| password.starts_with(&password[*period..]));
    if password.len() < CHARS_MIN {
        Some("it has fewer than 8 characters")
    } else if period.is_some_and(|period| period < CHARS_MIN) {
        Some("it only repeats a few characters")
    } else if own_chars(&lower_case(user), &password) < OWN_CHARS_MIN {
        Some("it is mostly the user name, a well known word or a sequence")
    } else {
        None
    }
}

/// Counts the characters that are not separators, repeats, or part of a guessable word or sequence.
fn own_chars(user: &[char], mut rest: &[char]) -> usize {
    let common = COMMON_WORDS.split(' ').map(|word| word.chars().collect());
    let words: Vec<Vec<char>> = common.chain((user.len() > 2).then(|| user.to_vec())).collect();
    let sequences: Vec<char> = SEQUENCES.chars().chain(SEQUENCES.chars().rev()).collect();
    let mut count = 0;
    while let Some(first) = rest.first() {
        let starts_with =
            |word: &&Vec<char>| rest.iter().take(word.len()).map(unmask).eq(word.iter().map(unmask));
        let run_from = |start| rest.iter().zip(&sequences[start..]).take_while(|(a, b)| a == b).count();
        let runs = (0..sequences.len()).map(run_from).filter(|length| *length >= 3);
        let guessable = words.iter().filter(starts_with).map(Vec::len).chain(runs).max();
        count += usize::from(guessable.is_none() && !" .-_!".contains(*first) && rest.get(1) != Some(first));
        rest = &rest[guessable.unwrap_or(1)..];
    }
    count
}

fn lower_case(text: &[u8]) -> Vec<char> {
    String::from_utf8_lossy(text).chars().map(|c| c.to_ascii_lowercase()).collect()
}

/// Undoes substitutions such as those in `p@ssw0rd`.
fn unmask(c: &char) -> char {
    match c {
        '@' | '4' => 'a',
        '3' => 'e',
        '1' => 'i',
        '0' => 'o',
        '$' | '5' => 's',
        other => *other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variations_of_common_passwords_are_trivial() {
        let trivial = "x kX9#mQ2 admin123 producer123 CHANGEME change-me Password1! P@ssw0rd2026 12345678 \
            987654321 aaaaaaaaaaaa xk7xk7xk7 qwerty123456 Reports2026! reportsreports 1q2w3e4r adminadmin1";
        for password in trivial.split(' ').chain(["", "         "]) {
            assert!(problem(b"reports", password.as_bytes()).is_some(), "{password}");
        }
        for password in ["correct-horse-battery", "kX9#mQ2v", "a long enough password", "пароль-из-слов"]
        {
            assert_eq!(problem(b"reports", password.as_bytes()), None, "{password}");
        }
    }
}
