//! Derives a message's encoder and decoder from its declaration. `types::codec` re-exports the macros and
//! documents the layouts and attributes.

mod fields;

use proc_macro2::TokenStream;
use quote::{ToTokens, quote};
use syn::{Data, DataEnum, DeriveInput, Error, Result, parse_macro_input, parse_quote};

use self::fields::{Layout, options};

/// Implements `Codec` for a struct, or for an enum whose discriminants are its one-byte tags.
#[proc_macro_derive(Codec, attributes(codec))]
pub fn derive_codec(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    codec(parse_macro_input!(input)).unwrap_or_else(Error::into_compile_error).into()
}

/// For an enum whose variant is named outside its bytes, such as in a frame header. `#[codec(kind = Kind)]`
/// declares `Kind`, with the same variants and numbers but no fields. The enum gets the methods
/// `kind`, `encode_fields` and `decode_fields`.
#[proc_macro_derive(Variants, attributes(codec))]
pub fn derive_variants(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    variants(&parse_macro_input!(input)).unwrap_or_else(Error::into_compile_error).into()
}

fn codec(mut input: DeriveInput) -> Result<TokenStream> {
    let name = &input.ident;
    let label = input.ident.to_string();
    let mut all = None;
    let (bytes_min, encode, decode) = match &input.data {
        Data::Struct(data) => {
            let Layout { bytes_min, pattern, encode, decode } =
                Layout::new(&quote!(Self), &label, &data.fields)?;
            (bytes_min, quote!(let #pattern = self; #encode), decode)
        }
        Data::Enum(data) => {
            all = data.variants.iter().all(|variant| variant.fields.is_empty()).then(|| list_all(name, data));
            tagged(&label, data)?
        }
        Data::Union(_) => return Err(Error::new_spanned(name, "a union has no encoding")),
    };
    let [valid] = options(&input.attrs, ["valid"])?;
    let check = valid.map(|valid| quote!(::types::codec::ensure(#valid(&value), #label)?;));
    for parameter in input.generics.type_params_mut() {
        parameter.bounds.push(parse_quote!(::types::codec::Codec));
    }
    let (parameters, arguments, bounds) = input.generics.split_for_impl();
    Ok(quote! {
        impl #parameters ::types::codec::Codec for #name #arguments #bounds {
            const BYTES_MIN: usize = #bytes_min;

            fn encode_to(&self, out: &mut impl ::types::codec::Writer) {
                #encode
            }

            fn decode_from(reader: &mut ::types::codec::Reader) -> ::types::codec::Result<Self> {
                let value = #decode;
                #check
                Ok(value)
            }
        }

        #all
    })
}

/// The minimum size, the encoder and the decoder of an enum that starts with its tag.
fn tagged(label: &str, data: &DataEnum) -> Result<(TokenStream, TokenStream, TokenStream)> {
    let mut sizes = Vec::new();
    let mut encoders = Vec::new();
    let mut decoders = Vec::new();
    for variant in &data.variants {
        // An implicit tag would change when somebody reorders the variants.
        let Some((_, tag)) = &variant.discriminant else {
            return Err(Error::new_spanned(variant, "an encoded variant needs an explicit discriminant"));
        };
        let Layout { bytes_min, pattern, encode, decode } = Layout::of_variant(variant)?;
        sizes.push(bytes_min);
        encoders.push(quote!(#pattern => { out.put_raw(&[#tag]); #encode }));
        decoders.push(quote!(#tag => #decode,));
    }
    Ok((
        quote!(1 + ::types::codec::smallest(&[#(#sizes),*])),
        quote!(match self { #(#encoders)* }),
        quote!(match reader.u8()? { #(#decoders)* _ => return Err(::types::codec::Error::Invalid(#label)) }),
    ))
}

fn variants(input: &DeriveInput) -> Result<TokenStream> {
    let DeriveInput { ident: name, vis, .. } = input;
    let (Data::Enum(data), [Some(kind)]) = (&input.data, options(&input.attrs, ["kind"])?) else {
        return Err(Error::new_spanned(name, "expected an enum with `#[codec(kind = Name)]`"));
    };
    let names: Vec<_> = data.variants.iter().map(|variant| &variant.ident).collect();
    let layouts = data.variants.iter().map(Layout::of_variant).collect::<Result<Vec<_>>>()?;
    let encoders = layouts.iter().map(|Layout { pattern, encode, .. }| quote!(#pattern => { #encode }));
    let decoders = layouts.iter().map(|layout| &layout.decode);
    let doc = format!("A variant of [`{name}`].");
    let all = list_all(&kind, data);
    let numbering = numbering(&kind, data);
    Ok(quote! {
        #[doc = #doc]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #vis enum #kind { #(#names),* }

        #all
        #numbering

        impl #name {
            #vis fn kind(&self) -> #kind {
                match self { #(Self::#names { .. } => #kind::#names,)* }
            }

            pub(crate) fn encode_fields(&self, out: &mut impl ::types::codec::Writer) {
                match self { #(#encoders)* }
            }

            /// Rejects trailing bytes.
            pub(crate) fn decode_fields(kind: #kind, bytes: ::bytes::Bytes) -> ::types::codec::Result<Self> {
                ::types::codec::Reader::read_all(bytes, |reader| {
                    Ok(match kind { #(#kind::#names => #decoders,)* })
                })
            }
        }
    })
}

/// The conversions between kinds and numbers, if every variant has an explicit discriminant.
fn numbering(kind: &TokenStream, data: &DataEnum) -> Option<TokenStream> {
    let pairs = data.variants.iter().map(|variant| Some((&variant.ident, &variant.discriminant.as_ref()?.1)));
    let (names, numbers): (Vec<_>, Vec<_>) = pairs.collect::<Option<_>>()?;
    Some(quote! {
        impl #kind {
            pub const fn number(self) -> u16 {
                match self { #(Self::#names => #numbers,)* }
            }

            /// Returns `None` for a number that this build does not know.
            pub const fn from_number(number: u16) -> Option<Self> {
                match number { #(#numbers => Some(Self::#names),)* _ => None }
            }
        }
    })
}

fn list_all(name: &impl ToTokens, data: &DataEnum) -> TokenStream {
    let count = data.variants.len();
    let variants = data.variants.iter().map(|variant| &variant.ident);
    quote! {
        impl #name {
            /// All variants, in the order of their declaration.
            pub const ALL: [Self; #count] = [#(Self::#variants),*];
        }
    }
}
