//! Tables as Docker's client prints them: columns are at least ten characters wide and separated by three spaces.

use serde_json::Value;
use skep_proto::text::printable;

use super::format::Format;

const GAP: usize = 3;
const MIN_WIDTH: usize = 10;

/// The first row holds the headings.
#[derive(Debug, Clone)]
pub struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new(headings: &[&str]) -> Self {
        Self { rows: vec![headings.iter().map(|h| (*h).to_owned()).collect()] }
    }

    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        // Cells quote names, images and errors.
        self.rows.push(cells.into_iter().map(|cell| printable(&cell).into_owned()).collect());
    }

    /// Prints the table, or each row in a format whose fields are the columns by Docker's names (`{{.Name}}`).
    ///
    /// # Errors
    /// When the format has an unknown field.
    pub fn print_as(&self, format: Option<&Format>) -> anyhow::Result<()> {
        let Some(format) = format else {
            self.print();
            return Ok(());
        };
        let Some((headings, rows)) = self.rows.split_first() else { return Ok(()) };
        for row in rows {
            let cells = headings.iter().zip(row).map(|(heading, cell)| (field(heading), Value::from(cell.as_str())));
            println!("{}", format.render(&Value::Object(cells.collect()))?);
        }
        Ok(())
    }

    pub fn print(&self) {
        print!("{}", self.render());
    }

    pub fn render(&self) -> String {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            let widest = self.rows.iter().filter_map(|r| r.get(column)).map(|c| c.chars().count()).max();
            (widest.unwrap_or(0) + GAP).max(MIN_WIDTH)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let mut out = String::new();
        for row in &self.rows {
            for (i, cell) in row.iter().enumerate() {
                out.push_str(cell);
                if i + 1 < row.len() {
                    out.extend(std::iter::repeat_n(' ', widths[i] - cell.chars().count()));
                }
            }
            out.push('\n');
        }
        out
    }
}

/// The field name of a column in formats (docker/cli `cli/command/formatter`): `DESIRED STATE` is `DesiredState`.
fn field(heading: &str) -> String {
    match heading {
        "NETWORK ID" => "ID".to_owned(),
        "VOLUME NAME" => "Name".to_owned(),
        "CREATED" => "CreatedAt".to_owned(),
        "UPDATED" => "UpdatedAt".to_owned(),
        "ID" => heading.to_owned(),
        words => words.split(' ').map(capitalized).collect(),
    }
}

fn capitalized(word: &str) -> String {
    let (first, rest) = word.split_at(word.len().min(1));
    first.to_owned() + &rest.to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_as_docker_aligns_them() {
        let mut table = Table::new(&["ID", "NAME", "PORTS"]);
        table.row(["abcdefghijkl".to_owned(), "web".to_owned(), String::new()]);
        assert_eq!(table.render(), "ID             NAME      PORTS\nabcdefghijkl   web       \n");
    }
}
