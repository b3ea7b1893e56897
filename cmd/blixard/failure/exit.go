package failure

import "fmt"

// ProgramExit is the exit code of a program in a guest. The command exits with this code, and prints
// nothing.
type ProgramExit int

func (e ProgramExit) Error() string { return fmt.Sprintf("it ended with exit code %d", int(e)) }
