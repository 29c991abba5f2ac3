//! The part of a schema that a query reads, and the assembly of rows from its leaf columns.

use std::borrow::Cow;
use std::ops::Range;

use enfilade_query::{Query, Step, Value};
use parquet::basic::{ConvertedType, Repetition};
use parquet::schema::types::Type;

use super::Result;
use super::column::Column;

/// The deepest schema. Values are walked recursively.
const DEPTH_MAX: usize = 64;

/// The paths that a query follows into a field. An empty path needs the whole field.
type Paths<'a> = [&'a [Step]];

const WHOLE: &Paths<'static> = &[&[]];

/// The fields of a row that a query needs.
pub(super) struct Layout {
    fields: Vec<(String, Node)>,
    /// The indexes in the file of the leaf columns to read, in ascending order.
    pub(super) leaves: Vec<usize>,
}

struct Node {
    /// The definition level from which the node is not null.
    definition: i16,
    /// The node's part of [`Layout::leaves`], which is never empty.
    columns: Range<usize>,
    shape: Shape,
}

enum Shape {
    Leaf,
    Struct(Vec<(String, Node)>),
    /// The repetition level of the elements, and their node.
    List(i16, Box<Node>),
    /// The repetition level of the entries, and the nodes of the key and the value.
    Map(i16, Box<(Node, Node)>),
}

impl Layout {
    pub(super) fn new(schema: &Type, query: &Query) -> Result<Self> {
        let paths: Vec<&[Step]> = query.columns().iter().map(|path| &*path.steps).collect();
        let by_name = |path: &&[Step]| match path.first() {
            Some(Step::Name(name)) => name.position().is_none(),
            _ => false,
        };
        let whole =
            matches!(query.output(), enfilade_query::Output::Record) || !paths.iter().all(by_name);
        let mut builder = Builder::default();
        let paths = if whole { WHOLE } else { &paths };
        let fields = builder.fields(schema, Levels::default(), paths)?;
        let leaves = builder.leaves;
        Ok(Self { fields, leaves })
    }

    /// Takes the next row from `columns`, which correspond to [`Self::leaves`], and appends its
    /// fields to `row`.
    pub(super) fn assemble<'a>(
        &'a self,
        columns: &'a [Column],
        row: &mut Vec<(Cow<'a, str>, Value<'a>)>,
    ) -> Result<()> {
        if columns.iter().any(|column| column.repetition() != 0) {
            return Err("the columns of a list disagree about its length".to_owned());
        }
        for (name, node) in &self.fields {
            row.push((Cow::Borrowed(name), node.assemble(columns)?));
        }
        Ok(())
    }
}

impl Node {
    fn assemble<'a>(&'a self, columns: &'a [Column]) -> Result<Value<'a>> {
        let own = &columns[self.columns.clone()];
        let definition = own[0].definition()?;
        let skip = || own.iter().try_for_each(|column| column.skip(definition));
        if definition < self.definition {
            return skip().map(|()| Value::Null);
        }
        let is_empty = definition == self.definition;
        match &self.shape {
            Shape::Leaf => own[0].take(),
            Shape::Struct(fields) => {
                let fields = fields.iter().map(|(name, node)| {
                    let value = node.assemble(columns)?;
                    Ok((Cow::Borrowed(name.as_str()), value))
                });
                fields.collect::<Result<_>>().map(Value::Object)
            }
            Shape::List(..) if is_empty => skip().map(|()| Value::List(Vec::new())),
            Shape::Map(..) if is_empty => skip().map(|()| Value::Object(Vec::new())),
            Shape::List(level, element) => {
                repeat(&own[0], *level, || element.assemble(columns)).map(Value::List)
            }
            Shape::Map(level, entry) => {
                let (key, value) = &**entry;
                let entry = || Ok((name(key.assemble(columns)?), value.assemble(columns)?));
                repeat(&own[0], *level, entry).map(Value::Object)
            }
        }
    }
}

/// Collects one item, and further ones while `column` repeats at `level`.
fn repeat<T>(column: &Column, level: i16, item: impl Fn() -> Result<T>) -> Result<Vec<T>> {
    let mut items = vec![item()?];
    while column.repetition() == level {
        items.push(item()?);
    }
    Ok(items)
}

/// A map's key as the name of a field.
fn name(key: Value<'_>) -> Cow<'_, str> {
    if let Value::String(text) = key {
        return text;
    }
    let mut text = Vec::new();
    key.write_text(&mut text);
    Cow::Owned(String::from_utf8_lossy(&text).into_owned())
}

#[derive(Default, Clone, Copy)]
struct Levels {
    definition: i16,
    repetition: i16,
    depth: usize,
}

impl Levels {
    /// The levels inside `field`.
    fn enter(self, field: &Type) -> Result<Self> {
        if self.depth == DEPTH_MAX {
            return Err(format!("the schema nests more than {DEPTH_MAX} levels"));
        }
        let repetition = repetition(field);
        Ok(Self {
            definition: self.definition + i16::from(repetition != Repetition::REQUIRED),
            repetition: self.repetition + i16::from(repetition == Repetition::REPEATED),
            depth: self.depth + 1,
        })
    }
}

/// Walks a schema in the order of its leaf columns.
#[derive(Default)]
struct Builder {
    leaves: Vec<usize>,
    next_leaf: usize,
}

impl Builder {
    /// The fields of `group` that `paths` lead into.
    fn fields(
        &mut self,
        group: &Type,
        levels: Levels,
        paths: &Paths,
    ) -> Result<Vec<(String, Node)>> {
        let mut fields = Vec::new();
        for field in group.get_fields() {
            let inner = paths.iter().filter_map(|path| follow(path, field));
            let inner: Vec<&[Step]> = inner.collect();
            let leaves = leaf_count(field);
            if inner.is_empty() || leaves == 0 {
                self.next_leaf += leaves;
            } else {
                fields.push((field.name().to_owned(), self.field(field, levels, &inner)?));
            }
        }
        Ok(fields)
    }

    /// A field with at least one leaf, in a parent with the levels `outer`.
    fn field(&mut self, field: &Type, outer: Levels, paths: &Paths) -> Result<Node> {
        let levels = outer.enter(field)?;
        if repetition(field) != Repetition::REPEATED {
            return self.content(field, levels, paths);
        }
        // A repeated field outside a list is a list of its own.
        let element = self.content(field, levels, WHOLE)?;
        Ok(Node {
            definition: outer.definition,
            columns: element.columns.clone(),
            shape: Shape::List(levels.repetition, Box::new(element)),
        })
    }

    /// A field apart from its repetition, which `levels` already include.
    fn content(&mut self, field: &Type, levels: Levels, paths: &Paths) -> Result<Node> {
        let start = self.leaves.len();
        let shape = if field.is_primitive() {
            self.leaves.push(self.next_leaf);
            self.next_leaf += 1;
            Shape::Leaf
        } else if let Some(repeated) = repeated_child(field) {
            self.collection(field, repeated, levels.enter(repeated)?)?
        } else {
            // Only a leaf can tell whether the struct is null, so at least one is needed.
            let mut children = field.get_fields().iter();
            let reached = children.any(|child| {
                leaf_count(child) > 0 && paths.iter().any(|path| follow(path, child).is_some())
            });
            Shape::Struct(self.fields(field, levels, if reached { paths } else { WHOLE })?)
        };
        Ok(Node {
            definition: levels.definition,
            columns: start..self.leaves.len(),
            shape,
        })
    }

    /// A list or a map, including the layouts that the format keeps for compatibility.
    fn collection(&mut self, field: &Type, repeated: &Type, levels: Levels) -> Result<Shape> {
        let is_list = field.get_basic_info().converted_type() == ConvertedType::LIST;
        let children = match repeated.is_group() {
            true => repeated.get_fields(),
            false => &[],
        };
        let is_legacy = |child: &Type| {
            repetition(child) == Repetition::REPEATED
                || repeated.name() == "array"
                || repeated.name() == format!("{}_tuple", field.name())
        };
        let element = match children {
            [key, value] if !is_list && leaf_count(key) > 0 && leaf_count(value) > 0 => {
                let key = self.field(key, levels, WHOLE)?;
                let value = self.field(value, levels, WHOLE)?;
                return Ok(Shape::Map(levels.repetition, Box::new((key, value))));
            }
            [element] if !is_legacy(element) => self.field(element, levels, WHOLE)?,
            _ => self.content(repeated, levels, WHOLE)?,
        };
        Ok(Shape::List(levels.repetition, Box::new(element)))
    }
}

/// The rest of `path` inside `field`, or `None` if it leads to another field.
fn follow<'a>(path: &'a [Step], field: &Type) -> Option<&'a [Step]> {
    match path {
        [Step::Name(name), rest @ ..] => name.matches(field.name()).then_some(rest),
        _ => Some(&[]),
    }
}

/// The repeated field inside a group that is annotated as a list or a map.
fn repeated_child(group: &Type) -> Option<&Type> {
    let is_collection = matches!(
        group.get_basic_info().converted_type(),
        ConvertedType::LIST | ConvertedType::MAP | ConvertedType::MAP_KEY_VALUE
    );
    match group.get_fields() {
        [child] if is_collection && repetition(child) == Repetition::REPEATED => Some(child),
        _ => None,
    }
}

fn repetition(field: &Type) -> Repetition {
    let info = field.get_basic_info();
    match info.has_repetition() {
        true => info.repetition(),
        false => Repetition::REQUIRED,
    }
}

fn leaf_count(field: &Type) -> usize {
    match field.is_primitive() {
        true => 1,
        false => field.get_fields().iter().map(|f| leaf_count(f)).sum(),
    }
}

/// The index of the leaf column that `path` names through structs alone.
pub(super) fn leaf_at(schema: &Type, path: &[Step]) -> Option<usize> {
    let (mut field, mut leaf) = (schema, 0);
    for step in path {
        let Step::Name(name) = step else {
            return None;
        };
        let children = field.is_group().then(|| field.get_fields())?;
        let index = name.find(children.iter().map(|f| f.name())).ok()??;
        let before = children[..index].iter().map(|child| leaf_count(child));
        leaf += before.sum::<usize>();
        field = &children[index];
        if repetition(field) == Repetition::REPEATED || name.position().is_some() {
            return None;
        }
    }
    field.is_primitive().then_some(leaf)
}
