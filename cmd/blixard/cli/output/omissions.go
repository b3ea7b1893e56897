package output

import (
	"fmt"
	"io"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Omissions names what a copy of files leaves out, and turns that into the result of the command.
type Omissions struct {
	warnings io.Writer
	hasAny   bool
}

// NewOmissions returns an empty list, which prints one warning for each omission.
func (t *Terminal) NewOmissions() *Omissions {
	return &Omissions{warnings: FilterEscapes(t.Err, ColorEscapes)}
}

// Add reports an omission, such as "the device" with a name. The name may come from a guest.
func (o *Omissions) Add(what, name string) {
	fmt.Fprintf(o, "Warning: %s %.200q was not copied.\n", what, name)
}

// AddList reports omissions that another machine or goroutine has described, each as a phrase such as: the socket "run/db".
func (o *Omissions) AddList(omissions []string) {
	for _, omission := range omissions {
		fmt.Fprintf(o, "Warning: %s was not copied.\n", OneLine(omission))
	}
}

// SocketAdvice is the advice for a copy that lacks only sockets.
const SocketAdvice = "no archive can store a socket, and a program creates its sockets when it starts"

// IsEmpty reports whether nothing has been left out so far.
func (o *Omissions) IsEmpty() bool { return !o.hasAny }

// Write passes on the warnings of another program.
func (o *Omissions) Write(warnings []byte) (int, error) {
	o.hasAny = o.hasAny || len(warnings) > 0
	return o.warnings.Write(warnings)
}

// Err returns the failure of a copy that is complete except for its omissions, or nil if it has none.
func (o *Omissions) Err(next string) error {
	if !o.hasAny {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitPartial,
		What: "the copy is incomplete",
		Why:  "the warnings above name what was left out; all else was copied",
		Next: next,
	}
}
