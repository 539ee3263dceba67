//! Runs a [`Script`].

use std::fmt;
use std::rc::Rc;

use super::parser::{Block, Expression, Items, Name, Operator, Script, Statement};
use super::unserved;
use crate::clients::redis::reply::Error;

/// A script's work budget. Each step costs 1, plus 1 per [`PIECE_BYTES`] copied.
const WORK_MAX: usize = 20_000;

/// See [`WORK_MAX`].
const PIECE_BYTES: usize = 256;

/// How many variables and how many functions a script may have at a time. Lua has the same limit.
const NAMES_MAX: usize = 200;

/// The longest string that converts to a number.
const NUMBER_BYTES_MAX: usize = 64;

/// The maximum call depth.
const CALLS_MAX: usize = 4;

/// A Lua value.
#[derive(Clone)]
pub enum Value {
    Nil,
    Boolean(bool),
    Number(f64),
    Text(Rc<[u8]>),
    /// A status reply such as `OK`.
    Status(Rc<[u8]>),
    /// A list. Lists cannot be nested.
    List(Rc<Vec<Value>>),
}

impl Value {
    pub fn text(text: &[u8]) -> Self {
        Self::Text(text.into())
    }

    pub fn list(items: impl Iterator<Item = Self>) -> Self {
        Self::List(Rc::new(items.collect()))
    }

    fn holds(&self) -> bool {
        !matches!(self, Self::Nil | Self::Boolean(false))
    }

    /// The total length of the strings in the value.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Text(text) | Self::Status(text) => text.len(),
            Self::List(items) => items.iter().map(Self::bytes).sum(),
            _ => 0,
        }
    }

    /// Coerces the value to a number.
    fn number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) if text.len() <= NUMBER_BYTES_MAX => {
                let text = std::str::from_utf8(text).ok()?.trim_ascii();
                // Reject `inf` and `nan`, which Rust would parse.
                let is_number =
                    !text.contains(|letter: char| letter.is_ascii_alphabetic() && letter != 'e');
                text.parse().ok().filter(|_| is_number)
            }
            _ => None,
        }
    }

    /// The same for arithmetic, which fails on other values.
    fn operand(&self) -> Result<f64, Error> {
        self.number()
            .ok_or_else(|| unserved("arithmetic on a non-numeric value"))
    }

    /// Coerces a string or number to a string.
    fn to_text(&self) -> Option<Rc<[u8]>> {
        match self {
            Self::Text(text) => Some(Rc::clone(text)),
            // Format integral values as integers.
            Self::Number(number) if number.fract() == 0.0 && number.abs() < i64::MAX as f64 => {
                Some((*number as i64).to_string().into_bytes().into())
            }
            Self::Number(number) => Some(number.to_string().into_bytes().into()),
            _ => None,
        }
    }
}

/// Lists and status replies compare by identity, like Lua tables.
impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Nil, Self::Nil) => true,
            (Self::Boolean(one), Self::Boolean(other)) => one == other,
            (Self::Number(one), Self::Number(other)) => one == other,
            (Self::Text(one), Self::Text(other)) => one == other,
            (Self::Status(one), Self::Status(other)) => Rc::ptr_eq(one, other),
            (Self::List(one), Self::List(other)) => Rc::ptr_eq(one, other),
            _ => false,
        }
    }
}

/// `tostring` relies on this to print nil and booleans as Lua does.
impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("nil"),
            Self::Boolean(is_so) => write!(f, "{is_so}"),
            Self::Number(number) => write!(f, "{number}"),
            Self::Text(text) => write!(f, "{:?}", String::from_utf8_lossy(text)),
            Self::Status(word) => write!(f, "{}", word.escape_ascii()),
            Self::List(items) => write!(f, "{items:?}"),
        }
    }
}

/// The implementation of `redis.call`. It must enforce its own limit on copied bytes.
type Call<'c> = &'c mut dyn FnMut(&[Rc<[u8]>]) -> Result<Value, Error>;

/// The state of a running script.
pub struct Run<'s, 'c> {
    call: Call<'c>,
    /// The variables in scope, newest last.
    variables: Vec<(&'s [u8], Value)>,
    functions: Vec<Function<'s>>,
    calls: usize,
    work_left: usize,
}

#[derive(Clone, Copy)]
struct Function<'s> {
    name: &'s [u8],
    parameters: &'s [Name],
    body: &'s Block,
    /// The number of variables in scope where the function was defined.
    sees: usize,
}

impl<'s, 'c> Run<'s, 'c> {
    pub fn new(call: Call<'c>) -> Self {
        Self {
            call,
            variables: Vec::new(),
            functions: Vec::new(),
            calls: 0,
            work_left: WORK_MAX,
        }
    }

    /// Predefines a variable, such as `KEYS`.
    pub fn define(&mut self, name: &'s str, value: Value) {
        self.variables.push((name.as_bytes(), value));
    }

    /// Declares a script's own variables, enforcing [`NAMES_MAX`]. Those without a value are nil.
    fn declare(
        &mut self,
        names: &'s [Name],
        values: impl IntoIterator<Item = Value>,
    ) -> Result<(), Error> {
        if self.variables.len() + names.len() > NAMES_MAX {
            return Err(unserved("it has too many variables"));
        }
        let values = values.into_iter().chain(std::iter::repeat(Value::Nil));
        let names = names.iter().map(|name| &**name);
        self.variables.extend(names.zip(values));
        Ok(())
    }

    /// Runs a script and returns its result.
    ///
    /// # Errors
    ///
    /// On a runtime error, or if the script exceeds a limit.
    pub fn script(&mut self, script: &'s Script) -> Result<Value, Error> {
        Ok(self.block(&script.0)?.unwrap_or(Value::Nil))
    }

    /// Charges the work budget for one step that copies `bytes`.
    fn work(&mut self, bytes: usize) -> Result<(), Error> {
        let left = self.work_left.checked_sub(1 + bytes / PIECE_BYTES);
        self.work_left = left.ok_or_else(|| unserved("execution limit exceeded"))?;
        Ok(())
    }

    /// Runs a block in its own scope. Returns `Some` if it executed a `return`.
    fn block(&mut self, block: &'s Block) -> Result<Option<Value>, Error> {
        let (variables, functions) = (self.variables.len(), self.functions.len());
        let mut returned = None;
        for statement in block {
            returned = self.statement(statement)?;
            if returned.is_some() {
                break;
            }
        }
        self.variables.truncate(variables);
        self.functions.truncate(functions);
        Ok(returned)
    }

    fn statement(&mut self, statement: &'s Statement) -> Result<Option<Value>, Error> {
        self.work(0)?;
        match statement {
            Statement::Local(names, values) => {
                let values = self.values(values)?;
                self.declare(names, values)?;
            }
            Statement::Assign(name, value) => {
                let value = self.value(value)?;
                *self.variable(name)? = value;
            }
            Statement::Function(name, parameters, body) => {
                if self.functions.len() >= NAMES_MAX {
                    return Err(unserved("it has too many functions"));
                }
                let sees = self.variables.len();
                self.functions.push(Function {
                    name,
                    parameters,
                    body,
                    sees,
                });
            }
            Statement::If(branches, otherwise) => {
                for (condition, block) in branches {
                    if self.value(condition)?.holds() {
                        return self.block(block);
                    }
                }
                return self.block(otherwise);
            }
            Statement::For(names, items, body) => return self.repeat(names, items, body),
            Statement::Call(call) => {
                self.value(call)?;
            }
            Statement::Return(None) => return Ok(Some(Value::Nil)),
            Statement::Return(Some(value)) => return self.value(value).map(Some),
        }
        Ok(None)
    }

    fn repeat(
        &mut self,
        names: &'s [Name],
        items: &'s Items,
        body: &'s Block,
    ) -> Result<Option<Value>, Error> {
        let numbers = |first: f64, last: f64| {
            (0..)
                .map(move |step| first + f64::from(step))
                .take_while(move |&number| number <= last)
        };
        let (items, places) = match items {
            Items::Of(list) => match self.value(list)? {
                Value::List(items) => (Some(Rc::clone(&items)), numbers(1.0, items.len() as f64)),
                _ => return Err(unserved("ipairs expects a list")),
            },
            Items::Numbers(first, last) => {
                let bounds = (self.value(first)?.number(), self.value(last)?.number());
                let (Some(first), Some(last)) = bounds else {
                    return Err(unserved("'for' bounds must be numbers"));
                };
                (None, numbers(first, last))
            }
        };
        let seen = self.variables.len();
        for (index, place) in places.enumerate() {
            self.work(0)?;
            let item = items.as_ref().and_then(|items| items.get(index).cloned());
            if item == Some(Value::Nil) {
                // `ipairs` stops at the first nil.
                break;
            }
            self.declare(names, [Value::Number(place), item.unwrap_or(Value::Nil)])?;
            let returned = self.block(body)?;
            self.variables.truncate(seen);
            if returned.is_some() {
                return Ok(returned);
            }
        }
        Ok(None)
    }

    fn variable(&mut self, name: &[u8]) -> Result<&mut Value, Error> {
        let mut variables = self.variables.iter_mut().rev();
        let variable = variables.find(|(known, _)| *known == name);
        let variable = variable.map(|(_, value)| value);
        variable.ok_or_else(|| {
            unserved(format!(
                "there is no local variable '{}'",
                name.escape_ascii()
            ))
        })
    }

    /// Evaluates an expression list, expanding calls to `unpack`.
    fn values(&mut self, expressions: &'s [Expression]) -> Result<Vec<Value>, Error> {
        let mut values = Vec::new();
        for (index, expression) in expressions.iter().enumerate() {
            match expression {
                Expression::Call(name, arguments) if **name == *b"unpack" => {
                    match self.values(arguments)?.as_slice() {
                        // Lua expands only the last expression.
                        [Value::List(items)] if index + 1 < expressions.len() => {
                            values.push(items.first().cloned().unwrap_or(Value::Nil));
                        }
                        [Value::List(items)] => {
                            self.work(items.len() * PIECE_BYTES)?;
                            values.extend(items.iter().cloned());
                        }
                        _ => return Err(unserved("unpack expects a list")),
                    }
                }
                _ => values.push(self.value(expression)?),
            }
        }
        Ok(values)
    }

    fn value(&mut self, expression: &'s Expression) -> Result<Value, Error> {
        self.work(0)?;
        Ok(match expression {
            Expression::Nil => Value::Nil,
            Expression::Boolean(is_so) => Value::Boolean(*is_so),
            Expression::Number(number) => Value::Number(*number),
            Expression::Text(text) => {
                self.work(text.len())?;
                Value::text(text)
            }
            Expression::Variable(name) => self.variable(name)?.clone(),
            Expression::List(items) => {
                let items = self.values(items)?;
                items.iter().try_for_each(in_list)?;
                Value::list(items.into_iter())
            }
            Expression::Item(list, place) => {
                let (list, place) = (self.value(list)?, self.value(place)?);
                match (list, place) {
                    (Value::List(_), Value::Number(place)) if place.fract() != 0.0 => Value::Nil,
                    (Value::List(items), Value::Number(place)) => {
                        // Indexes start at 1. Anything lower casts to 0 and yields nil.
                        let item = (place as usize)
                            .checked_sub(1)
                            .and_then(|place| items.get(place));
                        item.cloned().unwrap_or(Value::Nil)
                    }
                    (Value::Status(word), Value::Text(field)) if *field == *b"ok" => {
                        Value::Text(word)
                    }
                    _ => return Err(unserved("indexing requires a list and a numeric index")),
                }
            }
            Expression::Call(name, arguments) => self.call(name, arguments)?,
            Expression::Not(value) => Value::Boolean(!self.value(value)?.holds()),
            Expression::Minus(value) => Value::Number(-self.value(value)?.operand()?),
            Expression::Length(value) => match self.value(value)? {
                Value::Text(text) => Value::Number(text.len() as f64),
                Value::List(items) => Value::Number(items.len() as f64),
                _ => return Err(unserved("'#' expects a string or list")),
            },
            Expression::Binary(Operator::And, left, right) => match self.value(left)? {
                left if left.holds() => self.value(right)?,
                left => left,
            },
            Expression::Binary(Operator::Or, left, right) => match self.value(left)? {
                left if left.holds() => left,
                _ => self.value(right)?,
            },
            Expression::Binary(operator, left, right) => {
                let (left, right) = (self.value(left)?, self.value(right)?);
                self.apply(*operator, &left, &right)?
            }
        })
    }

    /// Applies an operator other than `and` and `or`, which may leave out their second operand.
    fn apply(&mut self, operator: Operator, left: &Value, right: &Value) -> Result<Value, Error> {
        if let (Value::Text(left), Value::Text(right)) = (left, right) {
            self.work(left.len().min(right.len()))?;
        }
        Ok(match operator {
            Operator::Arithmetic(of) => Value::Number(of(left.operand()?, right.operand()?)),
            Operator::Comparison(holds) => Value::Boolean(match (left, right) {
                (Value::Number(a), Value::Number(b)) => a.partial_cmp(b).is_some_and(holds),
                (Value::Text(a), Value::Text(b)) => holds(a.cmp(b)),
                _ => return Err(unserved("comparison requires two numbers or two strings")),
            }),
            Operator::Join => {
                let (Some(left), Some(right)) = (left.to_text(), right.to_text()) else {
                    return Err(unserved("'..' expects strings or numbers"));
                };
                self.work(left.len() + right.len())?;
                Value::text(&[&*left, &*right].concat())
            }
            Operator::Unequal => Value::Boolean(left != right),
            _ => Value::Boolean(left == right),
        })
    }

    fn call(&mut self, name: &[u8], expressions: &'s [Expression]) -> Result<Value, Error> {
        if let (b"table.insert", [Expression::Variable(list), item]) = (name, expressions) {
            let item = self.value(item)?;
            in_list(&item)?;
            let Value::List(items) = self.variable(list)? else {
                return Err(unserved("table.insert expects a list"));
            };
            // Lua would change the list for all who refer to it. Changing a copy would be wrong.
            Rc::get_mut(items)
                .ok_or_else(|| unserved("table.insert needs the only reference to its list"))?
                .push(item);
            return Ok(Value::Nil);
        }
        let arguments = self.values(expressions)?;
        let first = arguments.first().cloned().unwrap_or(Value::Nil);
        let numbers = || {
            let numbers: Option<Vec<f64>> = arguments.iter().map(Value::number).collect();
            let numbers = numbers.filter(|numbers| !numbers.is_empty());
            numbers.ok_or_else(|| unserved("math functions expect numbers"))
        };
        Ok(match name {
            b"redis.call" | b"redis.pcall" => {
                let texts: Option<Vec<_>> = arguments.iter().map(Value::to_text).collect();
                let texts = texts
                    .ok_or_else(|| unserved("command arguments must be strings or numbers"))?;
                self.work(texts.iter().map(|text| text.len()).sum())?;
                (self.call)(&texts)?
            }
            b"redis.status_reply" => match first {
                Value::Text(word) => Value::Status(word),
                _ => return Err(unserved("redis.status_reply expects a string")),
            },
            b"tonumber" => match arguments.get(1).map(Value::number) {
                None | Some(Some(10.0)) => first.number().map_or(Value::Nil, Value::Number),
                _ => return Err(unserved("tonumber supports only base 10")),
            },
            b"tostring" => match (first.to_text(), &first) {
                (Some(text), _) => Value::Text(text),
                (None, Value::List(_) | Value::Status(_)) => Value::text(b"table"),
                (None, _) => Value::text(format!("{first:?}").as_bytes()),
            },
            b"string.sub" => {
                let text = first
                    .to_text()
                    .ok_or_else(|| unserved("string.sub expects a string"))?;
                let place = |index: usize, or: f64| {
                    match arguments.get(index).and_then(Value::number).unwrap_or(or) {
                        // Negative positions count from the end.
                        place if place < 0.0 => (text.len() as f64 + place + 1.0) as usize,
                        place => place as usize,
                    }
                };
                let (start, end) = (place(1, 1.0).max(1) - 1, place(2, -1.0).min(text.len()));
                self.work(end.saturating_sub(start))?;
                Value::text(text.get(start..end).unwrap_or_default())
            }
            b"math.floor" => Value::Number(numbers()?[0].floor()),
            b"math.ceil" => Value::Number(numbers()?[0].ceil()),
            b"math.max" => Value::Number(numbers()?.into_iter().fold(f64::NEG_INFINITY, f64::max)),
            b"math.min" => Value::Number(numbers()?.into_iter().fold(f64::INFINITY, f64::min)),
            _ => self.call_own(name, arguments)?,
        })
    }

    /// Calls a function that the script defined.
    fn call_own(&mut self, name: &[u8], arguments: Vec<Value>) -> Result<Value, Error> {
        let Some(index) = self.functions.iter().rposition(|known| known.name == name) else {
            let name = name.escape_ascii();
            return Err(unserved(format!("unsupported use of function '{name}'")));
        };
        let function = self.functions[index];
        if self.calls == CALLS_MAX {
            return Err(unserved("call depth limit exceeded"));
        }
        self.calls += 1;
        // Lexical scoping: hide the variables and functions declared after this function.
        let hidden_functions = self.functions.split_off(index + 1);
        let hidden = self.variables.split_off(function.sees);
        self.declare(function.parameters, arguments)?;
        let returned = self.block(function.body)?;
        self.variables.truncate(function.sees);
        self.variables.extend(hidden);
        self.functions.extend(hidden_functions);
        self.calls -= 1;
        Ok(returned.unwrap_or(Value::Nil))
    }
}

/// Rejects nested lists.
fn in_list(item: &Value) -> Result<(), Error> {
    match item {
        Value::List(_) => Err(unserved("nested lists are not supported")),
        _ => Ok(()),
    }
}
