// Package panics describes a recovered panic, so that an alert can name the bug.
//
// Packages without I/O must not import runtime. This one may, because its result depends only on the source code.
package panics

import (
	"fmt"
	"path"
	"runtime"
	"strings"
)

// maxValueBytes limits the text of a panic's value, which may contain a whole record.
const maxValueBytes = 120

// Describe returns the value of a panic and the line that has raised it, such as "index out of range (cluster/vm.go:350)".
// Call it in the deferred function that has recovered the value, where the stack still has that line.
func Describe(value any) string {
	text := fmt.Sprint(value)
	text = strings.ToValidUTF8(text[:min(len(text), maxValueBytes)], "")

	var stack [64]uintptr
	frames := runtime.CallersFrames(stack[:runtime.Callers(1, stack[:])])
	isBelowPanic := false
	for {
		frame, hasMore := frames.Next()
		if isBelowPanic && strings.HasPrefix(frame.Function, "github.com/blixard/") {
			dir, file := path.Split(frame.File)
			return fmt.Sprintf("%s (%s/%s:%d)", text, path.Base(dir), file, frame.Line)
		}
		if !hasMore {
			return text
		}
		isBelowPanic = isBelowPanic || frame.Function == "runtime.gopanic"
	}
}
