//! Parses tokens into a [`Script`].

use std::cmp::Ordering;

use super::lexer::{Token, tokens};
use super::{unserved, unsupported};
use crate::clients::redis::reply::Error;

const SCRIPT_BYTES_MAX: usize = 16 << 10;

/// The nesting limit for statements and expressions.
const DEPTH_MAX: usize = 32;

/// The limit on operators per script, since each can deepen the syntax tree by one level.
const OPERATORS_MAX: usize = 256;

/// An identifier.
pub type Name = Box<[u8]>;

pub type Block = Vec<Statement>;

/// A parsed script.
#[derive(Debug)]
pub struct Script(pub(super) Block);

#[derive(Debug)]
pub enum Statement {
    /// Declares local variables.
    Local(Vec<Name>, Vec<Expression>),
    Assign(Name, Expression),
    /// Defines a local function: name, parameters, body.
    Function(Name, Vec<Name>, Block),
    /// The `if` and `elseif` branches, and the `else` block.
    If(Vec<(Expression, Block)>, Block),
    /// Runs a block for each item of a list, or each number.
    For(Vec<Name>, Items, Block),
    /// Calls a function and discards the result.
    Call(Expression),
    /// Ends the function, or the script.
    Return(Option<Expression>),
}

/// What a `for` loop iterates over.
#[derive(Debug)]
pub enum Items {
    /// `ipairs(list)`
    Of(Expression),
    /// An inclusive range.
    Numbers(Expression, Expression),
}

#[derive(Debug)]
pub enum Expression {
    Nil,
    Boolean(bool),
    Number(f64),
    Text(Box<[u8]>),
    Variable(Name),
    /// `{a, b}`
    List(Vec<Expression>),
    /// `list[index]`
    Item(Box<Expression>, Box<Expression>),
    /// `name(arguments)`
    Call(Name, Vec<Expression>),
    /// `not x`
    Not(Box<Expression>),
    /// `-x`
    Minus(Box<Expression>),
    /// `#x`
    Length(Box<Expression>),
    Binary(Operator, Box<Expression>, Box<Expression>),
}

/// A binary operator.
#[derive(Clone, Copy, Debug)]
pub enum Operator {
    Or,
    And,
    Equal,
    Unequal,
    Comparison(fn(Ordering) -> bool),
    Join,
    Arithmetic(fn(f64, f64) -> f64),
}

/// The precedence of unary operators.
const UNARY: u8 = 7;

impl Operator {
    /// The binary operator for a token, and its precedence.
    fn of(token: &Token<'_>) -> Option<(Self, u8)> {
        Some(match token {
            Token::Name(b"or") => (Self::Or, 1),
            Token::Name(b"and") => (Self::And, 2),
            Token::Symbol("==") => (Self::Equal, 3),
            Token::Symbol("~=") => (Self::Unequal, 3),
            Token::Symbol("<") => (Self::Comparison(Ordering::is_lt), 3),
            Token::Symbol("<=") => (Self::Comparison(Ordering::is_le), 3),
            Token::Symbol(">") => (Self::Comparison(Ordering::is_gt), 3),
            Token::Symbol(">=") => (Self::Comparison(Ordering::is_ge), 3),
            Token::Symbol("..") => (Self::Join, 4),
            Token::Symbol("+") => (Self::Arithmetic(|a, b| a + b), 5),
            Token::Symbol("-") => (Self::Arithmetic(|a, b| a - b), 5),
            Token::Symbol("*") => (Self::Arithmetic(|a, b| a * b), 6),
            Token::Symbol("/") => (Self::Arithmetic(|a, b| a / b), 6),
            Token::Symbol("%") => (Self::Arithmetic(|a, b| a - (a / b).floor() * b), 6),
            _ => return None,
        })
    }
}

/// The built-in functions. `table.insert` works only on a variable, and `unpack` only within an
/// expression list.
const FUNCTIONS: &[&[u8]] = &[
    b"redis.call",
    b"redis.pcall",
    b"redis.status_reply",
    b"tonumber",
    b"tostring",
    b"string.sub",
    b"math.floor",
    b"math.ceil",
    b"math.max",
    b"math.min",
    b"table.insert",
    b"unpack",
];

struct Parser<'t> {
    tokens: Vec<Token<'t>>,
    at: usize,
    depth: usize,
    operators: usize,
    /// The functions that the script has defined so far.
    functions: Vec<&'t [u8]>,
    check_command: &'t dyn Fn(&[u8]) -> Result<(), Error>,
}

impl Script {
    /// Parses a script. `check_command` sees each command that the script calls by a literal name.
    ///
    /// # Errors
    ///
    /// If it is malformed, exceeds a limit, or uses an unsupported feature.
    pub fn parse(
        text: &[u8],
        check_command: &dyn Fn(&[u8]) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        if text.len() > SCRIPT_BYTES_MAX {
            return Err(unserved(format!(
                "it has more than {SCRIPT_BYTES_MAX} bytes"
            )));
        }
        let mut parser = Parser {
            tokens: tokens(text)?,
            at: 0,
            depth: 0,
            operators: 0,
            functions: Vec::new(),
            check_command,
        };
        let block = parser.block()?;
        match parser.next() {
            None => Ok(Self(block)),
            Some(token) => Err(unexpected(Some(&token))),
        }
    }
}

#[cold]
fn unexpected(token: Option<&Token<'_>>) -> Error {
    match token {
        None => unserved("unexpected end of script"),
        Some(Token::Name(name)) => unserved(format!("unexpected '{}'", name.escape_ascii())),
        Some(Token::Symbol(symbol)) => unserved(format!("unexpected '{symbol}'")),
        Some(Token::Text(_) | Token::Number(_)) => unserved("unexpected string or number"),
    }
}

impl<'t> Parser<'t> {
    fn peek(&self) -> Option<&Token<'t>> {
        self.tokens.get(self.at)
    }

    fn next(&mut self) -> Option<Token<'t>> {
        let token = self.tokens.get(self.at).cloned();
        self.at += 1;
        token
    }

    /// Consumes the next token if it matches.
    fn takes(&mut self, symbol_or_word: &str) -> bool {
        let is_it = match self.peek() {
            Some(Token::Symbol(symbol)) => *symbol == symbol_or_word,
            Some(Token::Name(word)) => *word == symbol_or_word.as_bytes(),
            _ => false,
        };
        self.at += usize::from(is_it);
        is_it
    }

    fn expect(&mut self, symbol_or_word: &str) -> Result<(), Error> {
        match self.takes(symbol_or_word) {
            true => Ok(()),
            false => Err(unexpected(self.peek())),
        }
    }

    fn name(&mut self) -> Result<&'t [u8], Error> {
        match self.next() {
            Some(Token::Name(name)) => Ok(name),
            other => Err(unexpected(other.as_ref())),
        }
    }

    fn names(&mut self) -> Result<Vec<Name>, Error> {
        let mut names = vec![self.name()?.into()];
        while self.takes(",") {
            names.push(self.name()?.into());
        }
        Ok(names)
    }

    /// Runs `parse` one nesting level deeper, enforcing [`DEPTH_MAX`].
    fn within<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if self.depth == DEPTH_MAX {
            return Err(unserved("it is nested too deep"));
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    /// Whether a block ends here.
    fn ends(&self) -> bool {
        matches!(
            self.peek(),
            None | Some(Token::Name(b"end" | b"else" | b"elseif"))
        )
    }

    fn block(&mut self) -> Result<Block, Error> {
        self.within(|parser| {
            let mut block = Block::new();
            loop {
                while parser.takes(";") {}
                let is_over = matches!(block.last(), Some(Statement::Return(_)));
                match (parser.ends(), is_over) {
                    (true, _) => return Ok(block),
                    (false, true) => {
                        return Err(unserved("return must be the last statement in its block"));
                    }
                    (false, false) => block.push(parser.statement()?),
                }
            }
        })
    }

    fn statement(&mut self) -> Result<Statement, Error> {
        if self.takes("local") {
            if self.takes("function") {
                return self.function();
            }
            let names = self.names()?;
            let values = match self.takes("=") {
                true => self.expressions()?,
                false => Vec::new(),
            };
            return Ok(Statement::Local(names, values));
        }
        if self.takes("if") {
            return self.conditions();
        }
        if self.takes("for") {
            return self.repetition();
        }
        if self.takes("return") {
            let value = match self.ends() || self.peek() == Some(&Token::Symbol(";")) {
                true => None,
                false => Some(self.expression(0)?),
            };
            return Ok(Statement::Return(value));
        }
        if let Some(Token::Name(word @ (b"while" | b"repeat" | b"do" | b"function" | b"break"))) =
            self.peek()
        {
            return Err(unsupported(word));
        }
        match self.operand()? {
            call @ Expression::Call(..) => Ok(Statement::Call(call)),
            Expression::Variable(name) => {
                self.expect("=")?;
                Ok(Statement::Assign(name, self.expression(0)?))
            }
            _ => Err(unexpected(self.peek())),
        }
    }

    fn function(&mut self) -> Result<Statement, Error> {
        let name = self.name()?;
        self.functions.push(name);
        self.expect("(")?;
        let mut parameters = Vec::new();
        if !self.takes(")") {
            parameters = self.names()?;
            self.expect(")")?;
        }
        let body = self.block()?;
        self.expect("end")?;
        Ok(Statement::Function(name.into(), parameters, body))
    }

    fn conditions(&mut self) -> Result<Statement, Error> {
        let mut branches = Vec::new();
        while branches.is_empty() || self.takes("elseif") {
            let condition = self.expression(0)?;
            self.expect("then")?;
            branches.push((condition, self.block()?));
        }
        let otherwise = match self.takes("else") {
            true => self.block()?,
            false => Block::new(),
        };
        self.expect("end")?;
        Ok(Statement::If(branches, otherwise))
    }

    fn repetition(&mut self) -> Result<Statement, Error> {
        let names = self.names()?;
        let items = if self.takes("=") {
            let first = self.expression(0)?;
            self.expect(",")?;
            Items::Numbers(first, self.expression(0)?)
        } else {
            self.expect("in")?;
            self.expect("ipairs")?;
            self.expect("(")?;
            let list = self.expression(0)?;
            self.expect(")")?;
            Items::Of(list)
        };
        self.expect("do")?;
        let body = self.block()?;
        self.expect("end")?;
        Ok(Statement::For(names, items, body))
    }

    fn expressions(&mut self) -> Result<Vec<Expression>, Error> {
        let mut expressions = vec![self.expression(0)?];
        while self.takes(",") {
            expressions.push(self.expression(0)?);
        }
        Ok(expressions)
    }

    /// Parses an expression, stopping at an operator with a precedence below `least`.
    fn expression(&mut self, least: u8) -> Result<Expression, Error> {
        self.within(|parser| {
            let unary: Option<fn(Box<Expression>) -> Expression> = match parser.peek() {
                Some(Token::Name(b"not")) => Some(Expression::Not),
                Some(Token::Symbol("-")) => Some(Expression::Minus),
                Some(Token::Symbol("#")) => Some(Expression::Length),
                _ => None,
            };
            let mut left = match unary {
                Some(unary) => {
                    parser.at += 1;
                    unary(Box::new(parser.expression(UNARY)?))
                }
                None => parser.operand()?,
            };
            while let Some((operator, strength)) = parser.peek().and_then(Operator::of)
                && strength >= least
            {
                parser.at += 1;
                parser.count()?;
                let right = parser.expression(strength + 1)?;
                left = Expression::Binary(operator, Box::new(left), Box::new(right));
            }
            Ok(left)
        })
    }

    fn count(&mut self) -> Result<(), Error> {
        self.operators += 1;
        match self.operators > OPERATORS_MAX {
            true => Err(unserved(format!(
                "it has more than {OPERATORS_MAX} operators"
            ))),
            false => Ok(()),
        }
    }

    fn operand(&mut self) -> Result<Expression, Error> {
        let mut operand = match self.next() {
            Some(Token::Number(number)) => Expression::Number(number),
            Some(Token::Text(text)) => Expression::Text(text.into()),
            Some(Token::Name(b"nil")) => Expression::Nil,
            Some(Token::Name(b"true")) => Expression::Boolean(true),
            Some(Token::Name(b"false")) => Expression::Boolean(false),
            Some(Token::Name(name)) => self.named(name)?,
            Some(Token::Symbol("(")) => {
                let inner = self.expression(0)?;
                self.expect(")")?;
                inner
            }
            Some(Token::Symbol("{")) => Expression::List(self.list("}")?),
            other => return Err(unexpected(other.as_ref())),
        };
        while self.takes("[") {
            self.count()?;
            let place = self.expression(0)?;
            self.expect("]")?;
            operand = Expression::Item(Box::new(operand), Box::new(place));
        }
        Ok(operand)
    }

    /// Parses comma-separated expressions and the closing symbol `end`.
    fn list(&mut self, end: &str) -> Result<Vec<Expression>, Error> {
        if self.takes(end) {
            return Ok(Vec::new());
        }
        let list = self.expressions()?;
        self.expect(end)?;
        Ok(list)
    }

    fn named(&mut self, name: &'t [u8]) -> Result<Expression, Error> {
        let mut path = name.to_vec();
        while self.takes(".") {
            path.push(b'.');
            path.extend_from_slice(self.name()?);
        }
        if self.takes("(") {
            if !FUNCTIONS.contains(&&*path) && !self.functions.contains(&&*path) {
                return Err(unserved(format!(
                    "unsupported function '{}'",
                    path.escape_ascii()
                )));
            }
            let arguments = self.list(")")?;
            if let (b"redis.call" | b"redis.pcall", Some(Expression::Text(command))) =
                (&*path, arguments.first())
            {
                (self.check_command)(command)?;
            }
            return Ok(Expression::Call(path.into(), arguments));
        }
        match path.len() == name.len() {
            true => Ok(Expression::Variable(name.into())),
            false => Err(unsupported(&path)),
        }
    }
}
