package fault

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/sim/world"
)

// Failpoint arms a failpoint for its next operation.
type Failpoint world.Failpoint

func (f Failpoint) String() string { return world.Failpoint(f).String() }

func (f Failpoint) inject(w *target) bool {
	w.Arm(w.Now, world.Failpoint(f))
	return true
}

// parseFailpoint reads the words of what String prints: name, place, duration and +skip. The last two are optional.
func parseFailpoint(fields []string) (Fault, error) {
	name := fields[0]
	args := fields[1:]
	if len(args) < 1 || len(args) > 3 {
		return nil, fmt.Errorf("want a place, and perhaps how long and how many to skip")
	}

	place, ok := parsePlace(args[0])
	if !ok {
		return nil, fmt.Errorf("place %q: want n1, or n1>n2", args[0])
	}
	f := Failpoint{Name: name, At: place}

	var err error
	if len(args) > 1 {
		f.For, err = time.ParseDuration(args[1])
		if err != nil {
			return nil, err
		}
	}
	if len(args) > 2 {
		f.Skip, err = strconv.Atoi(strings.TrimPrefix(args[2], "+"))
		if err != nil {
			return nil, err
		}
	}
	return f, nil
}

// parsePlace reads a machine (n1) or a link (n1>n2).
func parsePlace(text string) (place world.Place, ok bool) {
	fromText, toText, isLink := strings.Cut(text, ">")
	from, err := parseNumber(fromText)
	if err != nil {
		return world.Place{}, false
	}
	if !isLink {
		return world.Place{From: from}, true
	}

	to, err := parseNumber(toText)
	if err != nil {
		return world.Place{}, false
	}
	return world.Place{From: from, To: to}, true
}
