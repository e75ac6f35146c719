//! The `bodies!` macro, which defines the JSON request and response bodies of the Docker Engine API. Also contains the
//! types that several bodies share.

use crate::go::omit;
use serde::Deserialize;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use std::fmt;
use std::marker::PhantomData;

/// Defines body types. Each field starts with its JSON key. A trailing `"omit"` skips an empty value during
/// serialization, like Go's `omitempty`.
///
/// Deserialization follows Go and not serde's derive: keys are case-insensitive, `null` is the same as absent, the last
/// duplicate key wins, and a JSON array is not accepted as an object.
macro_rules! bodies {
    ($($(#[$doc:meta])* pub struct $name:ident {
        $($(#[$field_doc:meta])* $json:literal $field:ident: $ty:ty $(, $omit:literal)?;)*
    })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Default, serde::Serialize)]
        pub struct $name {$(
            $(#[$field_doc])*
            #[serde(rename = $json)]
            $(#[serde(skip_serializing_if = $omit)])?
            pub $field: $ty,
        )*}

        impl<'de> serde::Deserialize<'de> for $name {
            #[inline(never)] // so that a crate reuses the copy that a dependency has compiled
            fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
                d.deserialize_map(crate::wire::Body::<Self>(std::marker::PhantomData))
            }
        }

        impl crate::wire::Fields for $name {
            const NAME: &'static str = stringify!($name);
            #[allow(unused_variables)] // unused in a body without fields
            fn read<'de, A: serde::de::MapAccess<'de>>(&mut self, key: &str, map: &mut A) -> Result<bool, A::Error> {
                $(if crate::wire::is_key(key, $json) {
                    return crate::wire::read_field($json, map, &mut self.$field);
                })*
                Ok(false)
            }
        }
    )*};
}

/// Field-by-field deserialization, which [`bodies!`] implements for each body.
pub(crate) trait Fields: Default {
    /// The type name used in error messages.
    const NAME: &'static str;
    /// Reads the value of the field `key`. Returns false if the field is unknown.
    fn read<'de, A: MapAccess<'de>>(&mut self, key: &str, map: &mut A) -> Result<bool, A::Error>;
}

/// Deserializes a JSON object into a body.
pub(crate) struct Body<T>(pub(crate) PhantomData<T>);

impl<'de, T: Fields> Visitor<'de> for Body<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object ({})", T::NAME)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
        let mut body = T::default();
        read_fields(map, &mut |key, map| body.read(key, map))?;
        Ok(body)
    }
}

/// A [`Fields::read`] whose body type is erased.
type ReadField<'a, A, E> = &'a mut dyn FnMut(&str, &mut A) -> Result<bool, E>;

#[inline(never)]
fn read_fields<'de, A: MapAccess<'de>>(mut map: A, read: ReadField<'_, A, A::Error>) -> Result<(), A::Error> {
    while let Some(key) = map.next_key::<String>()? {
        if !read(&key, &mut map)? {
            map.next_value::<IgnoredAny>()?;
        }
    }
    Ok(())
}

/// Returns whether `key` names the field. Only the comparison of lengths is inlined into the code of each field.
#[inline]
pub(crate) fn is_key(key: &str, name: &str) -> bool {
    #[inline(never)]
    fn has_same_letters(key: &str, name: &str) -> bool {
        key.eq_ignore_ascii_case(name)
    }
    key.len() == name.len() && has_same_letters(key, name)
}

/// Reads the value of a field, and returns true. Errors are prefixed with the field name, so nested errors contain the
/// full path.
#[inline(never)]
pub(crate) fn read_field<'de, T, A>(name: &str, map: &mut A, field: &mut T) -> Result<bool, A::Error>
where
    T: Deserialize<'de> + Default,
    A: MapAccess<'de>,
{
    let value: Option<T> = map.next_value().map_err(|error| in_field(name, error))?;
    *field = value.unwrap_or_default();
    Ok(true)
}

#[cold]
#[inline(never)]
fn in_field<E: serde::de::Error>(name: &str, error: E) -> E {
    E::custom(format_args!("{name}: {error}"))
}

bodies! {
    /// The version of an object, which an update must specify.
    pub struct ObjectVersion {
        /// The Raft log index of the object's last change.
        "Index" index: u64, "omit";
    }

    /// A certificate authority.
    pub struct TlsInfo {
        /// The root certificate, PEM.
        "TrustRoot" trust_root: String, "omit";
        /// The issuer's subject: DER in base64.
        "CertIssuerSubject" cert_issuer_subject: String, "omit";
        /// The issuer's public key: DER in base64.
        "CertIssuerPublicKey" cert_issuer_public_key: String, "omit";
    }
}
