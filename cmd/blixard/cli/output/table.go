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
	tw := tabwriter.NewWriter(w, 2, 8, 3, ' ', 0)
	line := func(cells []string) {
		for i, c := range cells {
			if c = OneLine(c); c == "" {
				c = "-"
			}
			if i > 0 {
				fmt.Fprint(tw, "\t")
			}
			fmt.Fprint(tw, c)
		}
		fmt.Fprintln(tw)
	}
	if wide {
		line(slices.Concat(t.Head, t.Wide))
	} else {
		line(t.Head)
	}
	for _, r := range t.Rows {
		if !wide {
			r = r[:len(t.Head)]
		}
		line(r)
	}
	if err := tw.Flush(); err != nil {
		return err
	}
	for _, n := range t.Notes {
		if _, err := fmt.Fprintln(w, OneLine(n)); err != nil {
			return err
		}
	}
	return nil
}
