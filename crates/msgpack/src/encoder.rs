//! serde's `Serializer` on top of `rmp`, which chooses the shortest form of each value.
//!
//! The `#[inline(never)]` methods let a crate reuse the copies that its dependencies have compiled.

use crate::Error;
use rmp::encode::{self, ByteBuf};
use serde::ser::{self, Serialize, Serializer};

/// The output. Writing to memory cannot fail, so the results of `rmp` are ignored.
pub(crate) struct Writer {
    buffer: ByteBuf,
    /// The number of discarded bytes, if the writer only counts. This mode is not a separate type, because each type's
    /// serializer would then be compiled twice.
    discarded: Option<usize>,
}

/// An array or map whose entries are being written.
pub(crate) struct Collection<'a> {
    writer: &'a mut Writer,
    kind: Kind,
    /// Where the header belongs, if the length was unknown at the start.
    header_at: Option<usize>,
    length: usize,
}

#[derive(Clone, Copy)]
enum Kind {
    Array,
    Map,
}

// === impl Writer ===

impl Writer {
    pub(crate) fn new(buffer: Vec<u8>) -> Writer {
        Writer { buffer: ByteBuf::from_vec(buffer), discarded: None }
    }

    /// Creates a writer of which only [`Writer::written`] is meaningful.
    pub(crate) fn counting() -> Writer {
        Writer { buffer: ByteBuf::from_vec(Vec::with_capacity(128)), discarded: Some(0) }
    }

    pub(crate) fn written(&self) -> usize {
        self.discarded.unwrap_or(0) + self.buffer.as_slice().len()
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.buffer.into_vec()
    }

    #[inline(never)]
    pub(crate) fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    /// Writes the content of a string or of binary data. A counting writer empties its buffer instead. Every field name
    /// is a string, so the buffer stays small, and no other write has to check the mode.
    fn content(&mut self, content: &[u8]) {
        let buffer = self.buffer.as_mut_vec();
        match &mut self.discarded {
            None => buffer.extend_from_slice(content),
            Some(discarded) => {
                *discarded += buffer.len() + content.len();
                buffer.clear();
            }
        }
    }

    fn header(&mut self, kind: Kind, length: usize) -> Result<(), Error> {
        let length = checked(length)?;
        let _ = match kind {
            Kind::Array => encode::write_array_len(&mut self.buffer, length),
            Kind::Map => encode::write_map_len(&mut self.buffer, length),
        };
        Ok(())
    }

    fn collection(&mut self, kind: Kind, length: Option<usize>) -> Result<Collection<'_>, Error> {
        let header_at = match length {
            Some(length) => self.header(kind, length).map(|()| None)?,
            None => Some(self.buffer.as_slice().len()),
        };
        Ok(Collection { writer: self, kind, header_at, length: 0 })
    }

    /// Starts a variant with a value, which is a map from the variant's name to that value.
    fn variant(&mut self, name: &str) -> Result<&mut Writer, Error> {
        self.header(Kind::Map, 1)?;
        self.serialize_str(name)?;
        Ok(self)
    }
}

/// Implements the methods that write a narrow integer as its 64-bit type.
macro_rules! widened {
    ($wide:ident: $($method:ident($narrow:ty)),*) => {$(
        fn $method(self, value: $narrow) -> Result<(), Error> {
            self.$wide(value.into())
        }
    )*};
}

impl<'a> Serializer for &'a mut Writer {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Collection<'a>;
    type SerializeTuple = Collection<'a>;
    type SerializeTupleStruct = Collection<'a>;
    type SerializeTupleVariant = Collection<'a>;
    type SerializeMap = Collection<'a>;
    type SerializeStruct = Collection<'a>;
    type SerializeStructVariant = Collection<'a>;

    fn is_human_readable(&self) -> bool {
        false
    }

    widened!(serialize_i64: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32));
    widened!(serialize_u64: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32));

    fn serialize_bool(self, value: bool) -> Result<(), Error> {
        let _ = encode::write_bool(&mut self.buffer, value);
        Ok(())
    }

    fn serialize_i64(self, value: i64) -> Result<(), Error> {
        let _ = encode::write_sint(&mut self.buffer, value);
        Ok(())
    }

    fn serialize_u64(self, value: u64) -> Result<(), Error> {
        let _ = encode::write_uint(&mut self.buffer, value);
        Ok(())
    }

    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        let _ = encode::write_f32(&mut self.buffer, value);
        Ok(())
    }

    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        let _ = encode::write_f64(&mut self.buffer, value);
        Ok(())
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result<(), Error> {
        let _ = encode::write_str_len(&mut self.buffer, checked(value.len())?);
        self.content(value.as_bytes());
        Ok(())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        let _ = encode::write_bin_len(&mut self.buffer, checked(value.len())?);
        self.content(value);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.value(value)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        let _ = encode::write_nil(&mut self.buffer);
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Error> {
        self.header(Kind::Array, 0)
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, name: &'static str) -> Result<(), Error> {
        self.serialize_str(name)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<(), Error> {
        self.value(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.variant(name)?.value(value)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Collection<'a>, Error> {
        self.collection(Kind::Array, length)
    }

    fn serialize_tuple(self, length: usize) -> Result<Collection<'a>, Error> {
        self.collection(Kind::Array, Some(length))
    }

    fn serialize_tuple_struct(self, _: &'static str, length: usize) -> Result<Collection<'a>, Error> {
        self.collection(Kind::Array, Some(length))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        length: usize,
    ) -> Result<Collection<'a>, Error> {
        self.variant(name)?.collection(Kind::Array, Some(length))
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Collection<'a>, Error> {
        self.collection(Kind::Map, length)
    }

    fn serialize_struct(self, _: &'static str, length: usize) -> Result<Collection<'a>, Error> {
        self.collection(Kind::Map, Some(length))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        length: usize,
    ) -> Result<Collection<'a>, Error> {
        self.variant(name)?.collection(Kind::Map, Some(length))
    }
}

// === impl Collection ===

impl Collection<'_> {
    /// Writes an element of an array, or a key of a map.
    fn entry<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.length += 1;
        self.writer.value(value)
    }

    #[inline(never)]
    fn field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        self.writer.serialize_str(name)?;
        self.writer.value(value)
    }

    fn finish(self) -> Result<(), Error> {
        let Some(at) = self.header_at else { return Ok(()) };
        if self.writer.discarded.is_some() {
            // The header's position does not affect the count.
            return self.writer.header(self.kind, self.length);
        }
        let entries = self.writer.buffer.as_mut_vec().split_off(at);
        self.writer.header(self.kind, self.length)?;
        self.writer.buffer.as_mut_vec().extend(entries);
        Ok(())
    }
}

/// Implements serde's traits for the kinds of collections, which differ only in their names.
macro_rules! collections {
    ($($kind:ident::$method:ident($($name:ident)?) => $write:ident;)*) => {$(
        impl ser::$kind for Collection<'_> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> Result<(), Error> {
                self.$write($($name,)? value)
            }

            fn end(self) -> Result<(), Error> {
                self.finish()
            }
        }
    )*};
}

collections! {
    SerializeSeq::serialize_element() => entry;
    SerializeTuple::serialize_element() => entry;
    SerializeTupleStruct::serialize_field() => entry;
    SerializeTupleVariant::serialize_field() => entry;
    SerializeStruct::serialize_field(name) => field;
    SerializeStructVariant::serialize_field(name) => field;
}

impl ser::SerializeMap for Collection<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.entry(key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.writer.value(value)
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

fn checked(length: usize) -> Result<u32, Error> {
    u32::try_from(length).map_err(|_| Error::new(format_args!("a length of {length} does not fit in MessagePack")))
}
