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

func parseFailpoint(fields []string) (Fault, error) {
	f := Failpoint{Name: fields[0]}
	fields = fields[1:]
	if len(fields) < 1 || len(fields) > 3 {
		return nil, fmt.Errorf("want a place, and perhaps how long and how many to skip")
	}
	for i, to := range []*world.Number{&f.At.From, &f.At.To} {
		ends := strings.Split(fields[0], ">")
		if i >= len(ends) {
			break
		}
		n, err := strconv.Atoi(strings.TrimPrefix(ends[i], "n"))
		if err != nil || len(ends) > 2 {
			return nil, fmt.Errorf("place %q: want n1, or n1>n2", fields[0])
		}
		*to = world.Number(n)
	}
	var err error
	if len(fields) > 1 {
		f.For, err = time.ParseDuration(fields[1])
		if err != nil {
			return nil, err
		}
	}
	if len(fields) > 2 {
		f.Skip, err = strconv.Atoi(strings.TrimPrefix(fields[2], "+"))
	}
	return f, err
}
