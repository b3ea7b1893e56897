package restic

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
)

// The causes of an [Error].
var (
	ErrNotInstalled  = errors.New("a program that backups need is not installed")
	ErrNoRepository  = errors.New("the target has no repository")
	ErrWrongPassword = errors.New("the password of the repository is wrong")
	ErrDenied        = errors.New("the target denies access")
	ErrUntrusted     = errors.New("the target can't prove its identity")
	ErrUnreachable   = errors.New("the target is unreachable")
	ErrFull          = errors.New("the target is full")
	ErrDamaged       = errors.New("the repository is damaged")
	ErrUnknownFormat = errors.New("the repository has backups in an unknown format")
	ErrLocked        = errors.New("the repository is locked")
	ErrAppendOnly    = errors.New("the repository refuses deletions")
	ErrFailed        = errors.New("restic has failed") // any other cause
)

// errShortRead is a read that has ended early. restic has the same message for a download that was cut and for a
// truncated file, so a Client replaces this cause: see explainShortRead.
var errShortRead = errors.New("a read has ended early")

var advice = map[error]string{
	ErrNotInstalled:  "install it on each server, for example with 'apt install restic openssh-client'",
	ErrNoRepository:  "check the target; a directory must be mounted on the server",
	ErrWrongPassword: "use the password from the recovery sheet of this repository",
	ErrDenied:        "check the credentials, and their rights on the target",
	ErrUntrusted:     "check the target's SSH host key or certificate, and the host key or CA in the credentials",
	ErrUnreachable:   "check that the target is running, and that each server can connect to it",
	ErrFull:          "free some space on the target, or raise its quota",
	ErrDamaged:       "run 'restic check --read-data' with the values from the recovery sheet; other backups may be intact",
	ErrUnknownFormat: "install the version of Blixard that has written them, or use another repository",
	ErrLocked:        "wait for the other process; restic gives up the lock of a lost machine after 30 minutes",
	ErrAppendOnly:    "allow deletions on the target if Blixard is to remove old backups",
	ErrFailed:        "try 'restic snapshots' on a server, with the values from the recovery sheet",
}

// Error is a failure of restic, or a fault in the data that restic has returned.
type Error struct {
	// Cause is one of the errors of this package.
	Cause error
	// Detail is one line for people, without credentials.
	Detail string
}

func (e *Error) Error() string { return e.Cause.Error() + ": " + e.Detail }

func (e *Error) Unwrap() error { return e.Cause }

// Advice returns the next step for the user.
func (e *Error) Advice() string { return advice[e.Cause] }

// Advice returns the next step for the user, or "" if err does not wrap an [Error].
func Advice(err error) string {
	if failure, ok := errors.AsType[*Error](err); ok {
		return failure.Advice()
	}
	return ""
}

// Damagedf returns an [Error] with the cause ErrDamaged.
func Damagedf(format string, args ...any) error {
	return &Error{Cause: ErrDamaged, Detail: fmt.Sprintf(format, args...)}
}

const (
	refused = `(denied|forbidden|unauthorized|not permitted|read-only file system|\(40[13]\))`
	absent  = `(does not exist|no such file|not found)`
	// wrongSize is how 'restic check' reports a truncated pack. It compares the index with the target's listing.
	wrongSize = "unexpected file size"
)

// symptoms maps the messages of restic and ssh to causes. One failure often prints several messages, and then the
// earliest entry counts: a pack that can't be loaded from an unreachable target is not damaged.
var symptoms = []struct {
	cause   error
	pattern string
}{
	{ErrNotInstalled, `executable file not found`},
	// A restore has refused a link or a device, which no backup of Blixard has.
	{ErrDamaged, `(symlink|mknod|mkfifo).*not permitted`},
	{ErrDamaged, wrongSize},
	{ErrWrongPassword, `wrong password`},
	{ErrLocked, `already locked`},
	// OpenSSH's server has no code for a full disk.
	{ErrFull, `no space left|quota.*exceeded|cap exceeded|insufficient storage|minimum free d|Write: .*SSH_FX_FAILURE`},
	{ErrAppendOnly, `(Remove\(<|blob not removed|client\.RemoveObject|^remove /).*` + refused},
	{ErrUntrusted, `host key verification failed|x509: `},
	{ErrDenied, refused + `|access key id|signature.* does not match`},
	{ErrUnreachable, `connection (refused|reset|closed|lost)|no route to host|is unreachable|no such host|could not resolve|dial tcp|` +
		`timed out|timeout|broken pipe|service unavailable|bad gateway|unable to start the sftp session|ssh command exited|` +
		`stream error|GOAWAY|internal server error|too many requests|HTTP response \((5\d\d|429)\)`},
	{ErrNoRepository, `(unable to open config file|<config/).*` + absent},
	{errShortRead, `\bEOF\b|range (is )?not satisfiable`},
	{ErrDamaged, `Load\(<(data|index)/.*(` + absent + `|too short)|ciphertext verification failed|invalid data returned|` +
		`not found in (the )?(repository|index|snapshot)|no matching ID found|failed to (find|load) snapshot|could not load snapshot |` +
		`repository contains errors|hash does not match|is damaged|unknown blob|wrong data returned|` +
		`(load.?<snapshot/|StreamPack|creating restorer failed).*(` + absent + `|too short)`},
}

// diagnose returns the cause of a failure, with the last message that shows it, or nil if no message is known.
func diagnose(messages ...string) *Error {
	for _, symptom := range symptoms {
		// Failures are rare, so the patterns are not compiled at the start of each command line.
		pattern := regexp.MustCompile("(?i)" + symptom.pattern)
		for _, message := range slices.Backward(messages) {
			if pattern.MatchString(message) {
				return &Error{Cause: symptom.cause, Detail: message}
			}
		}
	}
	return nil
}
