package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

// record is an entry in a file of changes, such as equivalent.txt with those that have no observable
// effect. A record has a line with package and function, the diff, and a line "= REASON". Empty
// lines separate records.
type record struct{ key, reason string }

func parseRecords(text string) (list []record, err error) {
	for part := range strings.SplitSeq(text, "\n\n") {
		var r record
		for line := range strings.Lines(part) {
			line = strings.TrimSpace(line)
			switch {
			case line == "" || strings.HasPrefix(line, "#"):
			case strings.HasPrefix(line, "- "), strings.HasPrefix(line, "+ "):
				r.key += line + "\n"
			case strings.HasPrefix(line, "= "):
				r.reason = strings.TrimSpace(r.reason + " " + line[2:])
			case r.key != "":
				return nil, fmt.Errorf("two changes without an empty line between them: %s", line)
			default: // text after the function is ignored
				words := strings.Fields(line)
				if len(words) < 2 {
					return nil, fmt.Errorf("want a package and a function: %s", line)
				}
				r.key = words[0] + " " + words[1] + "\n"
			}
		}
		if r.key != "" {
			list = append(list, r)
		}
	}
	return list, nil
}

func readRecords(path string) ([]record, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	list, err := parseRecords(string(b))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return list, nil
}

// lookupChanges returns the changes that the records name.
func (t *tree) lookupChanges(records []record) (list []*change, err error) {
	byKey := map[string]*change{}
	for _, c := range t.changes {
		byKey[c.stableKey()] = c
	}
	for _, r := range records {
		c := byKey[r.key]
		if c == nil {
			err = errors.Join(err, fmt.Errorf("the code has no place for this change any more:\n%s", r.key))
			continue
		}
		if !slices.Contains(list, c) {
			list = append(list, c)
		}
	}
	return list, err
}
