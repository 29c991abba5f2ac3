//! Further tables of the ledger, which need no transaction with its versions. One that was never
//! written reads as empty. [`Ledger::flush`] makes their changes durable.

use std::marker::PhantomData;

use anyhow::Result;
use redb::{Durability, ReadOnlyTable, ReadableDatabase as _, TableError, WriteTransaction};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Definition, Ledger, Pair, Row, get, put, rows};

/// A table with rows of one type.
pub(crate) struct Side<T>(Definition, PhantomData<T>);

impl<T> Side<T> {
    pub(super) const fn new(definition: Definition) -> Self {
        Self(definition, PhantomData)
    }

    pub(crate) const fn named(name: &'static str) -> Self {
        Self::new(Definition::new(name))
    }
}

impl Ledger {
    fn read_side<R: Default>(
        &self,
        table: Definition,
        read: impl FnOnce(&ReadOnlyTable<Pair, &'static [u8]>) -> Result<R>,
    ) -> Result<R> {
        self.with(|database| match database.begin_read()?.open_table(table) {
            Err(TableError::TableDoesNotExist(_)) => Ok(R::default()),
            other => read(&other?),
        })
    }

    fn write_side(&self, change: impl FnOnce(&WriteTransaction) -> Result<()>) -> Result<()> {
        self.with(|database| {
            let mut write = database.begin_write()?;
            write.set_durability(Durability::None)?;
            change(&write)?;
            Ok(write.commit()?)
        })
    }

    pub(crate) fn row<T: DeserializeOwned>(
        &self,
        side: &Side<T>,
        at: (&str, &str),
    ) -> Result<Option<T>> {
        self.read_side(side.0, |table| get(table, at))
    }

    /// The rows of one key.
    pub(crate) fn rows_of<T: DeserializeOwned>(
        &self,
        side: &Side<T>,
        key: &str,
    ) -> Result<Vec<Row<T>>> {
        self.read_side(side.0, |it| rows(it, (key, ""), |other, _| other == key))
    }

    pub(crate) fn has_rows<T: DeserializeOwned>(&self, side: &Side<T>) -> Result<bool> {
        let first = self.read_side(side.0, |it| rows::<T>(it, ("", ""), |_, count| count == 0))?;
        Ok(!first.is_empty())
    }

    /// Calls `visit` for each page of rows.
    pub(crate) fn pages<T: DeserializeOwned>(
        &self,
        side: &Side<T>,
        visit: &mut dyn FnMut(Vec<Row<T>>) -> Result<()>,
    ) -> Result<()> {
        match self.has_rows(side)? {
            true => self.scan(side.0, visit),
            false => Ok(()),
        }
    }

    /// Sets rows, or removes them.
    pub(crate) fn store<T: Serialize>(&self, side: &Side<T>, new: &[Row<Option<T>>]) -> Result<()> {
        if new.is_empty() {
            return Ok(());
        }
        self.write_side(|write| {
            let mut table = write.open_table(side.0)?;
            (new.iter()).try_for_each(|(key, name, row)| put(&mut table, (key, name), row.as_ref()))
        })
    }

    pub(crate) fn clear<T>(&self, side: &Side<T>) -> Result<()> {
        self.write_side(|write| {
            write.delete_table(side.0)?;
            Ok(write.open_table(side.0).map(drop)?)
        })
    }
}
