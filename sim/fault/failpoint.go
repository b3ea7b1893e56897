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

func parseFailpoint(words []string) (Fault, error) {
	f := Failpoint{Name: words[0]}
	words = words[1:]
	if len(words) < 1 || len(words) > 3 {
		return nil, fmt.Errorf("want a place, and perhaps how long and how many to skip")
	}
	for i, to := range []*world.Number{&f.At.From, &f.At.To} {
		ends := strings.Split(words[0], ">")
		if i >= len(ends) {
			break
		}
		n, err := strconv.Atoi(strings.TrimPrefix(ends[i], "n"))
		if err != nil || len(ends) > 2 {
			return nil, fmt.Errorf("place %q: want n1, or n1>n2", words[0])
		}
		*to = world.Number(n)
	}
	var err error
	if len(words) > 1 {
		if f.For, err = time.ParseDuration(words[1]); err != nil {
			return nil, err
		}
	}
	if len(words) > 2 {
		f.Skip, err = strconv.Atoi(strings.TrimPrefix(words[2], "+"))
	}
	return f, err
}
