//! The registry of message types, their versions, and the conversions between versions.
//!
//! It is built once, then immutable and shared. Every inbound message is checked against it. An unknown type, an unknown
//! version and invalid bytes are separate errors, because the reader reacts to each in a different way.
use std::collections::HashMap;

use straightway_buffer::{BufferPool, PooledBuffer};

use crate::archive::{Archived, RkyvCodec, WireType, deserialize_archived, view};
use crate::codec::Codec;
use crate::error::CodecError;
use crate::fingerprint::fingerprint;
use crate::header::Header;
use crate::json::JsonCodec;
use crate::name::{TypeNames, type_id};

type ValidateFn = fn(&[u8]) -> Result<(), CodecError>;
type TranscodeFn = fn(&[u8], &mut PooledBuffer) -> Result<(), CodecError>;
type ConvertFn = fn(&[u8], &BufferPool) -> Result<PooledBuffer, CodecError>;

/// The description of one version of a registered message type.
#[derive(Debug, Clone, Copy)]
pub struct TypeInfo {
    /// The type's name.
    pub name: &'static str,
    /// The type's id in headers.
    pub id: u32,
    /// The type's version number.
    pub version: u16,
    /// Encoded length of the type's example in bytes, as a first guess for buffers.
    pub size_hint: usize,
    /// Checksum of the layout.
    pub fingerprint: u32,
    validate: ValidateFn,
    to_json: TranscodeFn,
    from_json: TranscodeFn,
}

impl TypeInfo {
    fn of<T: WireType>(pool: &BufferPool) -> Result<Self, CodecError> {
        Ok(Self {
            name: T::NAME,
            id: type_id(T::NAME),
            version: T::VERSION,
            size_hint: RkyvCodec.encode(&T::example(), pool)?.len(),
            fingerprint: fingerprint::<T>(),
            validate: |bytes| view::<T>(bytes).map(drop),
            to_json: |bytes, into| {
                JsonCodec
                    .encode_into(&deserialize_archived::<T>(view::<T>(bytes)?)?, into)
                    .map(drop)
            },
            from_json: |bytes, into| {
                let value: T = JsonCodec.decode(bytes)?;
                RkyvCodec.encode_into(&value, into).map(drop)
            },
        })
    }
}

#[derive(Debug, Clone, Copy)]
struct Conversion {
    from: u16,
    to: u16,
    convert: ConvertFn,
}

/// A registered message type, with all its versions and the conversions between them.
#[derive(Debug)]
struct RegisteredType {
    /// The version that this side writes and reads.
    current: TypeInfo,
    /// Other versions that can be read.
    others: Vec<TypeInfo>,
    conversions: Vec<Conversion>,
}

/// The message types that this side accepts, with their versions and conversions. Immutable; see [`TypeRegistry::builder`].
#[derive(Debug, Default)]
pub struct TypeRegistry {
    types: HashMap<u32, RegisteredType>,
    names: TypeNames<u32>,
}

/// Builds a [`TypeRegistry`].
#[derive(Debug, Default)]
pub struct RegistryBuilder {
    registry: TypeRegistry,
}

/// A validated message of a known type and version.
#[derive(Debug, Clone, Copy)]
pub struct Checked<'a> {
    /// The message's type and version.
    pub info: TypeInfo,
    /// The message's validated payload.
    pub payload: &'a [u8],
}

/// A message that has been read. It is either borrowed from the received bytes without copying, or converted from another version of its
/// type.
pub enum Read<'a, T: WireType> {
    /// The archived value, borrowed from the received bytes.
    InPlace(&'a Archived<T>),
    /// An owned value, converted from the version that was received.
    Converted(T),
}

impl<T: WireType> Read<'_, T> {
    /// Returns the owned value, and deserialises it if it was read in place.
    pub fn into_owned(self) -> Result<T, CodecError> {
        match self {
            Self::InPlace(archived) => deserialize_archived::<T>(archived),
            Self::Converted(value) => Ok(value),
        }
    }
}

impl RegistryBuilder {
    /// Registers a type in the version that this side writes and reads.
    ///
    /// # Errors
    /// [`CodecError::Registration`] when the type, or another type of the same id, is registered already.
    pub fn register_type<T: WireType>(&mut self) -> Result<&mut Self, CodecError> {
        let info = TypeInfo::of::<T>(&new_pool()?)?;
        let refuse = |reason| CodecError::Registration { name: T::NAME.to_owned(), reason };
        match self.registry.types.get(&info.id) {
            Some(known) if known.current.name == T::NAME => {
                return Err(refuse("it is registered; further versions come in with `convert`"));
            }
            Some(_) => return Err(refuse("another type has the same id; choose another name")),
            None => {}
        }
        if self.registry.names.aliases.contains_key(T::NAME) {
            return Err(refuse("its name is the alias of another type"));
        }
        self.registry.names.types.insert(T::NAME.to_owned(), info.id);
        let known = RegisteredType { current: info, others: Vec::new(), conversions: Vec::new() };
        self.registry.types.insert(info.id, known);
        Ok(self)
    }

    /// Registers a conversion from version `From` to version `To` of one type. Conversions let this side read messages of an older version,
    /// or write them for a peer that knows only that version.
    ///
    /// # Errors
    /// [`CodecError::Registration`] when the names differ, the type is not registered or the conversion is known.
    pub fn convert<From: WireType, To: WireType + std::convert::From<From>>(
        &mut self,
    ) -> Result<&mut Self, CodecError> {
        let refuse = |reason| Err(CodecError::Registration { name: From::NAME.to_owned(), reason });
        if From::NAME != To::NAME {
            return refuse("both versions must have the same name");
        }
        let infos = [TypeInfo::of::<From>(&new_pool()?)?, TypeInfo::of::<To>(&new_pool()?)?];
        let Some(known) = self.registry.types.get_mut(&infos[0].id) else {
            return refuse("register the current version first");
        };
        for info in infos {
            let same = |other: &&TypeInfo| other.version == info.version;
            let listed = known.others.iter().chain([&known.current]).find(same).copied();
            match listed {
                Some(other) if other.fingerprint != info.fingerprint => {
                    return refuse("two layouts claim the same version");
                }
                Some(_) => {}
                None => known.others.push(info),
            }
        }
        let from = From::VERSION;
        let to = To::VERSION;
        if known.conversions.iter().any(|other| (other.from, other.to) == (from, to)) {
            return refuse("this conversion is registered");
        }
        let convert: ConvertFn = |bytes, pool| {
            let old = deserialize_archived::<From>(view::<From>(bytes)?)?;
            RkyvCodec.encode(&To::from(old), pool)
        };
        known.conversions.push(Conversion { from, to, convert });
        Ok(self)
    }

    /// Adds an alias for the name of a type.
    ///
    /// # Errors
    /// [`CodecError::Registration`] when the alias is taken or the type is not registered.
    pub fn add_alias(&mut self, alias: &str, name: &str) -> Result<&mut Self, CodecError> {
        let refuse = |reason| CodecError::Registration { name: alias.to_owned(), reason };
        if self.registry.names.find(name).is_none() {
            return Err(refuse("the type that it is to stand for is not registered"));
        }
        if self.registry.names.find(alias).is_some() {
            return Err(refuse("the name is taken"));
        }
        self.registry.names.aliases.insert(alias.to_owned(), name.to_owned());
        Ok(self)
    }

    /// Builds the immutable registry.
    pub fn build(self) -> TypeRegistry {
        self.registry
    }
}

fn new_pool() -> Result<BufferPool, CodecError> {
    Ok(BufferPool::new(straightway_buffer::PoolConfig::tiered())?)
}

impl TypeRegistry {
    /// A builder without types.
    pub fn builder() -> RegistryBuilder {
        RegistryBuilder::default()
    }

    /// The current versions of all types.
    pub fn types(&self) -> impl Iterator<Item = &TypeInfo> {
        self.types.values().map(|known| &known.current)
    }

    /// Returns the current version of a type, by its name or an alias.
    pub fn get_type_info(&self, name: &str) -> Option<&TypeInfo> {
        self.names.find(name).and_then(|id| self.types.get(id)).map(|known| &known.current)
    }

    /// Looks up the type of a message and validates its payload. Allocates nothing.
    ///
    /// # Errors
    /// [`CodecError::UnknownType`], [`CodecError::UnknownVersion`], [`CodecError::Invalid`].
    pub fn check<'a>(&self, header: &Header, payload: &'a [u8]) -> Result<Checked<'a>, CodecError> {
        let info = *self.version_of(header.type_id, header.version)?;
        (info.validate)(payload)?;
        Ok(Checked { info, payload })
    }

    /// Checks that `bytes` is a valid value of the current version of the type with the name or alias `name`.
    ///
    /// If `bytes` starts with a [`Header`] for a different registered type or version, it is rejected. Without a header, only the layout
    /// can be checked, so an archive of a different type with the same layout passes. To prevent that, keep the header and use
    /// [`Self::check`].
    ///
    /// # Errors
    /// [`CodecError::UnknownType`] or [`CodecError::Invalid`]. With a header, also [`CodecError::WrongType`] or
    /// [`CodecError::UnknownVersion`].
    pub fn validate_type(&self, name: &str, bytes: &[u8]) -> Result<(), CodecError> {
        let wanted = self.get_type_info(name);
        let wanted = wanted.ok_or(CodecError::UnknownType { id: type_id(name) })?;
        // Treat the first bytes as a header only if the rest is a valid payload for that header. A string at the start of a bare archive
        // could otherwise be mistaken for a header.
        let message = Header::parse(bytes).and_then(|(header, rest)| self.check(&header, rest));
        match message.map(|message| message.info) {
            Ok(found) if found.id != wanted.id => {
                Err(CodecError::WrongType { found: found.name, wanted: wanted.name })
            }
            Ok(found) if found.version != wanted.version => Err(CodecError::UnknownVersion {
                name: found.name,
                version: found.version,
                known: wanted.version,
            }),
            Ok(_) => Ok(()),
            Err(CodecError::UnknownVersion { name, version, known }) if name == wanted.name => {
                Err(CodecError::UnknownVersion { name, version, known })
            }
            Err(_) => (wanted.validate)(bytes),
        }
    }

    /// Checks that `header` has the type and version of `T`, validates `payload` once, and returns the archived value without copying.
    pub(crate) fn view<'a, T: WireType>(
        &self,
        header: &Header,
        payload: &'a [u8],
    ) -> Result<&'a Archived<T>, CodecError> {
        let info = self.version_of(header.type_id, header.version)?;
        if info.name == T::NAME && info.version == T::VERSION {
            return view::<T>(payload);
        }
        self.check(header, payload)?.view::<T>()
    }

    /// Reads a message of any known version as version `T::VERSION` of its type.
    ///
    /// # Errors
    /// As [`Self::check`]; [`CodecError::WrongType`]; [`CodecError::UnknownVersion`] when there is no conversion.
    pub fn read<'a, T: WireType>(
        &self,
        header: &Header,
        payload: &'a [u8],
    ) -> Result<Read<'a, T>, CodecError> {
        if header.version == T::VERSION {
            return self.view::<T>(header, payload).map(Read::InPlace);
        }
        self.check(header, payload)?.require::<T>()?;
        let converted = self.convert(header.type_id, header.version, T::VERSION, payload)?;
        deserialize_archived::<T>(view::<T>(&converted)?).map(Read::Converted)
    }

    /// Converts a valid payload of the message type `id` from version `from` to version `to`.
    ///
    /// # Errors
    /// [`CodecError::UnknownVersion`] when no chain of conversions connects the two.
    pub fn convert(
        &self,
        id: u32,
        from: u16,
        to: u16,
        payload: &[u8],
    ) -> Result<PooledBuffer, CodecError> {
        let known = self.types.get(&id).ok_or(CodecError::UnknownType { id })?;
        let name = known.current.name;
        let unknown =
            CodecError::UnknownVersion { name, version: from, known: known.current.version };
        let pool = new_pool()?;
        let step =
            |from, to| known.conversions.iter().find(|step| (step.from, step.to) == (from, to));
        let run = |step: &Conversion, bytes: &[u8]| (step.convert)(bytes, &pool);
        if let Some(direct) = step(from, to) {
            return run(direct, payload);
        }
        // There is no direct conversion, so convert through each intermediate version, upwards or downwards.
        let mut bytes: Option<PooledBuffer> = None;
        let mut at = from;
        while at != to {
            let next = if at < to { at + 1 } else { at - 1 };
            let Some(step) = step(at, next) else { return Err(unknown) };
            bytes = Some(run(step, bytes.as_deref().unwrap_or(payload))?);
            at = next;
        }
        bytes.ok_or(unknown)
    }

    /// Appends a message's payload as JSON.
    pub fn to_json(
        &self,
        header: &Header,
        payload: &[u8],
        into: &mut PooledBuffer,
    ) -> Result<(), CodecError> {
        (self.version_of(header.type_id, header.version)?.to_json)(payload, into)
    }

    /// Parses JSON as a type, given by its name or an alias, and appends the archive of the value.
    pub fn from_json(
        &self,
        name: &str,
        text: &[u8],
        into: &mut PooledBuffer,
    ) -> Result<TypeInfo, CodecError> {
        let unknown = CodecError::UnknownType { id: type_id(name) };
        let info = *self.get_type_info(name).ok_or(unknown)?;
        (info.from_json)(text, into)?;
        Ok(info)
    }

    /// Checks a type that a peer announced. Returns `Some(version)` if this side knows that version of the type `id`, with the same layout
    /// checksum (`fingerprint`). Otherwise returns `None`, and the peer should be sent JSON.
    pub fn version_for(&self, id: u32, version: u16, fingerprint: u32) -> Option<u16> {
        let info = self.version_of(id, version).ok()?;
        (info.fingerprint == fingerprint).then_some(version)
    }

    pub(crate) fn version_of(&self, id: u32, version: u16) -> Result<&TypeInfo, CodecError> {
        let known = self.types.get(&id).ok_or(CodecError::UnknownType { id })?;
        let mut all = [&known.current].into_iter().chain(&known.others);
        all.find(|info| info.version == version).ok_or(CodecError::UnknownVersion {
            name: known.current.name,
            version,
            known: known.current.version,
        })
    }
}

impl<'a> Checked<'a> {
    /// Returns the archived value without copying. This validates the payload a second time, which [`TypeRegistry::read`] avoids.
    ///
    /// # Errors
    /// [`CodecError::WrongType`], or [`CodecError::UnknownVersion`] for another version of the right type.
    pub fn view<T: WireType>(&self) -> Result<&'a Archived<T>, CodecError> {
        self.require::<T>()?;
        if self.info.version != T::VERSION {
            return Err(CodecError::UnknownVersion {
                name: self.info.name,
                version: self.info.version,
                known: T::VERSION,
            });
        }
        // Validate the payload again, because the fields of `Checked` are public and may have changed since the first check.
        view::<T>(self.payload)
    }

    fn require<T: WireType>(&self) -> Result<(), CodecError> {
        if self.info.name == T::NAME {
            Ok(())
        } else {
            Err(CodecError::WrongType { found: self.info.name, wanted: T::NAME })
        }
    }
}
