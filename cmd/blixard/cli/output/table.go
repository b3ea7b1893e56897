package output

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
)

// Table is the human-readable output of a command. The wide columns appear only with -o wide.
type Table struct {
	Head, Wide []string
	Rows       [][]string // the cells for Head, then those for Wide
	Notes      []string   // lines below
	Names      []string   // for -o name
}

// AddRow appends a row. name is what -o name prints for it.
func (t *Table) AddRow(name string, cells ...string) {
	t.Names = append(t.Names, name)
	t.Rows = append(t.Rows, cells)
}

// Print writes the table and its notes. An empty cell is shown as "-".
func (t Table) Print(w io.Writer, wide bool) error {
	const (
		minWidth = 2
		tabWidth = 8
		padding  = 3
	)
	aligned := tabwriter.NewWriter(w, minWidth, tabWidth, padding, ' ', 0)

	head := t.Head
	if wide {
		head = slices.Concat(t.Head, t.Wide)
	}
	printRow(aligned, head)
	for _, row := range t.Rows {
		if !wide {
			row = row[:len(t.Head)]
		}
		printRow(aligned, row)
	}
	if err := aligned.Flush(); err != nil {
		return err
	}

	for _, note := range t.Notes {
		if _, err := fmt.Fprintln(w, OneLine(note)); err != nil {
			return err
		}
	}
	return nil
}

func printRow(w io.Writer, cells []string) {
	for i, cell := range cells {
		if i > 0 {
			fmt.Fprint(w, "\t")
		}

		text := OneLine(cell)
		if text == "" {
			text = "-"
		}
		fmt.Fprint(w, text)
	}
	fmt.Fprintln(w)
}
