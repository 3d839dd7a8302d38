//! Generates the code for the fields of one struct or variant.

use proc_macro2::{TokenStream, TokenTree};
use quote::{format_ident, quote};
use syn::{Attribute, Error, Fields, Result, Token, Variant};

pub(crate) struct Layout {
    /// A constant expression.
    pub(crate) bytes_min: TokenStream,
    /// Binds the fields for `encode`.
    pub(crate) pattern: TokenStream,
    /// Statements that write to `out`. They may return early.
    pub(crate) encode: TokenStream,
    /// An expression that reads from `reader`.
    pub(crate) decode: TokenStream,
}

impl Layout {
    pub(crate) fn of_variant(Variant { ident, fields, attrs, .. }: &Variant) -> Result<Self> {
        let [] = options(attrs, [])?;
        Self::new(&quote!(Self::#ident), &ident.to_string(), fields)
    }

    /// `owner` names the struct or variant in decoding errors.
    pub(crate) fn new(constructor: &TokenStream, owner: &str, fields: &Fields) -> Result<Self> {
        let [mut bytes_min, mut pattern, mut encode, mut decode] = [quote!(0), quote!(), quote!(), quote!()];
        let mut has_trailing = false;
        for (field, member) in fields.iter().zip(fields.members()) {
            let [with, len, valid, trailing, absent] =
                options(&field.attrs, ["with", "len", "valid", "trailing", "absent"])?;
            if let Some(value) = absent {
                decode.extend(quote!(#member: #value,));
                continue;
            }
            let ty = &field.ty;
            let binding = format_ident!("field_{}", member);
            let codec = match with {
                Some(format) => quote!(<#format as ::types::codec::Format<#ty>>),
                None => quote!(<#ty as ::types::codec::Codec>),
            };
            let label = format!("{owner}.{}", quote!(#member));
            let check_len = len.map(|len| quote!(reader.check_len(#len, #label)?;));
            let check = valid.map(|valid| quote!(::types::codec::ensure(#valid(&value), #label)?;));
            let read = quote!({ #check_len let value = #codec::decode_from(reader)?; #check value });
            if trailing.is_some() {
                has_trailing = true;
                encode.extend(quote!(if *#binding == <#ty>::default() { return; }));
                decode.extend(quote!(#member: if reader.remaining() > 0 #read else { <#ty>::default() },));
            } else if has_trailing {
                return Err(Error::new_spanned(field, "a required field cannot follow a trailing one"));
            } else {
                bytes_min.extend(quote!(+ #codec::BYTES_MIN));
                decode.extend(quote!(#member: #read,));
            }
            pattern.extend(quote!(#member: #binding,));
            encode.extend(quote!(#codec::encode_to(#binding, out);));
        }
        let pattern = quote!(#constructor { #pattern .. });
        let decode = quote!(#constructor { #decode });
        Ok(Self { bytes_min, pattern, encode, decode })
    }
}

/// The value of each of `names` in `#[codec(name = value, name)]`. Any other name is an error.
pub(crate) fn options<const N: usize>(
    attributes: &[Attribute],
    names: [&str; N],
) -> Result<[Option<TokenStream>; N]> {
    let mut values = [const { None }; N];
    for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("codec")) {
        attribute.parse_nested_meta(|meta| {
            let index = names.iter().position(|name| meta.path.is_ident(name));
            let index = index.ok_or_else(|| meta.error(format!("expected one of {names:?}")))?;
            let value = values[index].insert(TokenStream::new());
            meta.input.parse::<Option<Token![=]>>()?;
            while !meta.input.is_empty() && !meta.input.peek(Token![,]) {
                value.extend([meta.input.parse::<TokenTree>()?]);
            }
            Ok(())
        })?;
    }
    Ok(values)
}
