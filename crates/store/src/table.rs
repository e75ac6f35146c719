//! The macro that generates code from the table of object kinds in `object.rs`.

/// Each row is `Kind, IdType, "display name", getter_for_all, getter_by_id, name.field;`.
///
/// The last two columns are optional. For example, the single cluster object needs no `getter_by_id`, and tasks have no
/// `name.field` because they are not looked up by name.
macro_rules! kinds {
    ($(
        $kind:ident, $id:ident, $word:literal, $all:ident $(, $one:ident $(, $spec:ident . $name:ident)?)?;
    )*) => {
        /// The kinds of object.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Kind {
            $(#[doc = concat!("[`", stringify!($kind), "`].")] $kind,)*
        }

        /// The kind and ID of an object.
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum ObjectId {
            $(#[doc = concat!("The ID of a [`", stringify!($kind), "`].")] $kind($id),)*
        }

        /// An object of any kind. It is reference-counted, because snapshots, indexes and readers all share it.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Object {
            $(#[doc = concat!("A [`", stringify!($kind), "`].")] $kind(Arc<$kind>),)*
        }

        impl Kind {
            /// All kinds, in table order.
            pub const ALL: &[Kind] = &[$(Kind::$kind),*];

            /// Returns the name of the kind as used in messages.
            pub fn as_str(self) -> &'static str {
                match self { $(Kind::$kind => $word,)* }
            }
        }

        impl ObjectId {
            /// Returns the kind of the object.
            pub fn kind(&self) -> Kind {
                match self { $(ObjectId::$kind(_) => Kind::$kind,)* }
            }

            /// Returns the ID as a string. For a payload (the data of a secret or config), this is the ID of that
            /// secret or config.
            pub fn as_str(&self) -> &str {
                match self { $(ObjectId::$kind(id) => id.as_str(),)* }
            }
        }

        impl Object {
            /// Returns the kind of the object.
            pub fn kind(&self) -> Kind {
                match self { $(Object::$kind(_) => Kind::$kind,)* }
            }

            /// Returns the ID of the object.
            pub fn id(&self) -> ObjectId {
                match self { $(Object::$kind(o) => ObjectId::$kind(o.id.clone()),)* }
            }

            /// Returns the name, or `None` for kinds that are not looked up by name. A name should be unique within its
            /// kind.
            #[allow(unused_variables)] // for kinds without a name
            pub fn name(&self) -> Option<&str> {
                match self { $(Object::$kind(o) => [$($(o.$spec.$name.as_str())?)?].first().copied(),)* }
            }

            /// Returns the version and timestamps.
            pub fn meta(&self) -> &Meta {
                match self { $(Object::$kind(o) => &o.meta,)* }
            }

            fn meta_mut(&mut self) -> &mut Meta {
                match self { $(Object::$kind(o) => &mut Arc::make_mut(o).meta,)* }
            }
        }

        $(
            impl From<$kind> for Object {
                fn from(o: $kind) -> Object { Object::$kind(Arc::new(o)) }
            }
            impl From<Arc<$kind>> for Object {
                fn from(o: Arc<$kind>) -> Object { Object::$kind(o) }
            }
            impl From<$id> for ObjectId {
                fn from(id: $id) -> ObjectId { ObjectId::$kind(id) }
            }
            impl From<&$id> for ObjectId {
                fn from(id: &$id) -> ObjectId { ObjectId::$kind(id.clone()) }
            }
        )*

        /// The objects of a snapshot, by kind and id.
        #[derive(Debug, Clone, Default)]
        pub(crate) struct Objects {
            $(pub(crate) $all: Map<$id, Arc<$kind>>,)*
        }

        impl Objects {
            pub(crate) fn get(&self, id: &ObjectId) -> Option<Object> {
                match id { $(ObjectId::$kind(id) => self.$all.get(id).cloned().map(Object::$kind),)* }
            }

            pub(crate) fn insert(&mut self, object: Object) {
                match object { $(Object::$kind(o) => self.$all.insert_mut(o.id.clone(), o),)* }
            }

            pub(crate) fn remove(&mut self, id: &ObjectId) {
                match id { $(ObjectId::$kind(id) => { self.$all.remove_mut(id); })* }
            }

            /// Returns the objects of a kind, ordered by ID.
            pub(crate) fn of(&self, kind: Kind) -> Box<dyn Iterator<Item = Object> + '_> {
                match kind { $(Kind::$kind => Box::new(self.$all.values().cloned().map(Object::$kind)),)* }
            }

            /// Returns all objects, in table order.
            pub(crate) fn iter(&self) -> impl Iterator<Item = Object> + '_ {
                Kind::ALL.iter().flat_map(|kind| self.of(*kind))
            }
        }

        /// Generates the getters of `Snapshot`. This is a separate macro, invoked in `snapshot.rs`, so that `object.rs`
        /// does not depend on `Snapshot`.
        macro_rules! snapshot_getters {
            () => {
                impl Snapshot {
                    $($(
                        #[doc = concat!("Returns the [`model::", stringify!($kind), "`] with this id.")]
                        pub fn $one(&self, id: &model::$id) -> Option<&Arc<model::$kind>> {
                            self.objects.$all.get(id)
                        }

                        #[doc = concat!("Returns every [`model::", stringify!($kind), "`], by id.")]
                        pub fn $all(&self) -> impl ExactSizeIterator<Item = &Arc<model::$kind>> {
                            self.objects.$all.values()
                        }
                    )?)*
                }
            };
        }
        pub(crate) use snapshot_getters;
    };
}

pub(crate) use kinds;
