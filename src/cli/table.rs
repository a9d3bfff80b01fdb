//! A table with ASCII borders. It has the exact form of Python's PrettyTable, because scripts parse
//! the output of `patronictl`. No crate supports a title inside the first border.

use super::colour::{Colour, Palette};
use serde_json::Value;
use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Align {
    Left,
    Right,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Column<'a> {
    pub header: &'a str,
    pub align: Align,
}

/// Decorates a padded cell, given the header of its column.
type Paint<'p> = &'p dyn Fn(&str, String) -> String;

/// A table. `Display` prints it without a line break at the end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Table<'a> {
    /// Written into the first border.
    pub title: String,
    pub columns: Vec<Column<'a>>,
    /// Cells may have several lines.
    pub rows: Vec<Vec<String>>,
}

impl Table<'_> {
    fn widths(&self) -> Vec<usize> {
        let width = |text: &str| {
            text.lines()
                .map(|line| line.chars().count())
                .max()
                .unwrap_or(0)
        };
        let cells = |at: usize| self.rows.iter().filter_map(move |row| row.get(at));
        let widest = |(at, column): (usize, &Column<'_>)| {
            cells(at)
                .map(|cell| width(cell))
                .fold(width(column.header), usize::max)
        };
        self.columns.iter().enumerate().map(widest).collect()
    }

    /// One line of text, with each cell padded to the width of its column.
    fn line(&self, cells: &[&str], widths: &[usize], paint: Paint<'_>) -> String {
        let mut line = String::from("|");
        for ((cell, column), width) in cells.iter().zip(&self.columns).zip(widths) {
            let width = *width;
            let padded = match column.align {
                Align::Left => format!("{cell:<width$}"),
                Align::Right => format!("{cell:>width$}"),
            };
            line += &format!(" {} |", paint(column.header, padded));
        }
        line
    }

    /// The lines of a row. Cells with fewer lines are empty at the end.
    fn row(&self, row: &[String], widths: &[usize], paint: Paint<'_>) -> Vec<String> {
        let height = row
            .iter()
            .map(|cell| cell.lines().count())
            .max()
            .unwrap_or(1)
            .max(1);
        let nth = |at| {
            row.iter()
                .map(|cell| cell.lines().nth(at).unwrap_or_default())
                .collect::<Vec<_>>()
        };
        (0..height)
            .map(|at| self.line(&nth(at), widths, paint))
            .collect()
    }

    /// The table with coloured cells. `colour_of` takes the header of the column and the cell.
    pub fn coloured(
        &self,
        palette: Palette,
        colour_of: fn(&str, &str) -> Option<Colour>,
    ) -> String {
        self.render(&|header, cell| match colour_of(header, cell.trim()) {
            Some(colour) => palette.paint(colour, &cell),
            None => cell,
        })
    }

    fn render(&self, paint: Paint<'_>) -> String {
        let widths = self.widths();
        let rule = widths.iter().fold("+".to_owned(), |rule, width| {
            rule + &"-".repeat(width + 2) + "+"
        });
        let headers: Vec<_> = self.columns.iter().map(|column| column.header).collect();
        let mut lines = vec![
            with_title(&rule, &self.title),
            self.line(&headers, &widths, &|_, header| header),
            rule.clone(),
        ];
        let rules_between = self.rows.iter().flatten().any(|cell| cell.contains('\n'));
        for row in &self.rows {
            lines.extend(self.row(row, &widths, paint));
            if rules_between {
                lines.push(rule.clone());
            }
        }
        if !rules_between {
            lines.push(rule);
        }
        lines.join("\n")
    }
}

/// The text of a cell.
pub fn plain(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

impl fmt::Display for Table<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.render(&|_, cell| cell))
    }
}

/// Writes the title into a border, after its first character. A long title is truncated so that the
/// end of the border remains.
fn with_title(rule: &str, title: &str) -> String {
    let width = rule.len().saturating_sub(2);
    let title: String = title.chars().take(width).collect();
    let rest = rule
        .chars()
        .skip(1 + title.chars().count())
        .collect::<String>();
    format!("+{title}{rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(title: &str, rows: &[[&str; 2]]) -> String {
        let columns = vec![
            Column {
                header: "Name",
                align: Align::Left,
            },
            Column {
                header: "TL",
                align: Align::Right,
            },
        ];
        let rows = rows
            .iter()
            .map(|row| row.map(str::to_owned).to_vec())
            .collect();
        Table {
            title: title.to_owned(),
            columns,
            rows,
        }
        .to_string()
    }

    #[test]
    fn borders_titles_and_alignment() {
        let expected = "\
+ x ---+-----+
| Name |  TL |
+------+-----+
| ä    |   1 |
| b    | 135 |
+------+-----+";
        assert_eq!(table(" x ", &[["ä", "1"], ["b", "135"]]), expected);
    }

    #[test]
    fn colour_does_not_change_the_alignment() {
        let table = Table {
            title: String::new(),
            columns: vec![Column {
                header: "State",
                align: Align::Left,
            }],
            rows: vec![vec!["stopped".to_owned()], vec!["streaming".to_owned()]],
        };
        let coloured = |palette| table.coloured(palette, crate::cli::members::cell_colour);
        assert_eq!(coloured(Palette::default()), table.to_string());
        let text = coloured(Palette::new(true, |_| None));
        let rows = "| \x1b[31mstopped  \x1b[0m |\n| \x1b[32mstreaming\x1b[0m |";
        assert!(text.contains(rows), "{text:?}");
    }

    #[test]
    fn a_long_title_is_cut_and_an_empty_table_has_two_rules() {
        let expected = "\
+ Cluster: a+
| Name | TL |
+------+----+
+------+----+";
        assert_eq!(table(" Cluster: a very long name ", &[]), expected);
    }

    #[test]
    fn cells_of_several_lines_draw_rules_between_all_rows() {
        let expected = "\
+------+----+
| Name | TL |
+------+----+
| a    |  1 |
| b    |    |
+------+----+
| c    |  2 |
+------+----+";
        assert_eq!(table("", &[["a\nb", "1"], ["c", "2"]]), expected);
    }
}
