package procfile

import (
	"os"
	"strconv"
	"strings"
)

// Table is a file whose lines begin with a name, such as meminfo, vmstat or the status of a process. It maps each name,
// without its colon, to the other words of the line.
type Table map[string][]string

// ReadTable reads a Table. The result is empty if the file can't be read.
func ReadTable(path string) Table {
	content, _ := os.ReadFile(path)
	return ParseTable(string(content))
}

// ParseTable parses the content of a Table.
func ParseTable(content string) Table {
	table := Table{}
	for line := range strings.Lines(content) {
		if words := strings.Fields(line); len(words) > 0 {
			table[strings.TrimSuffix(words[0], ":")] = words[1:]
		}
	}
	return table
}

// Word returns a word after a name, counted from 0, or "" if that is missing.
func (t Table) Word(name string, column int) string {
	if column >= len(t[name]) {
		return ""
	}
	return t[name][column]
}

// Number returns the number after a name, or 0 if that is missing.
func (t Table) Number(name string) uint64 { return t.NumberAt(name, 0) }

// NumberAt is Word for a number. The result is 0 if the word is missing, or is not a number.
func (t Table) NumberAt(name string, column int) uint64 {
	number, _ := strconv.ParseUint(t.Word(name, column), 10, 64)
	return number
}
