package vmspec

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func checkProcess(process *blixardv1.Process) *logv1.Error {
	const (
		argvField = "spec.process.argv"
		envField  = "spec.process.env"
	)
	argv := process.GetArgv()
	env := process.GetEnv()

	switch {
	case len(argv) == 0:
		return text.Invalid(argvField, text.ProgramMissing)
	case !strings.HasPrefix(argv[0], "/") || strings.HasSuffix(argv[0], "/"):
		return text.Invalid(argvField+"[0]", text.ProgramPathInvalid, argv[0])
	case len(argv) > maxArgv:
		return text.Invalid(argvField, text.TooMany, len(argv), maxArgv)
	case len(env) > maxEnv:
		return text.Invalid(envField, text.TooMany, len(env), maxEnv)
	}

	size := 0
	for i, arg := range argv {
		if err := checkWord(argvField, arg); err != nil {
			err.Field = fmt.Sprintf("%s[%d]", argvField, i)
			return err
		}
		size += len(arg)
	}

	for _, name := range keysOf(env) {
		if !isVariableName(name) {
			return text.Invalid(envField, text.VariableNameInvalid, name)
		}
		field := fmt.Sprintf("%s[%+q]", envField, name)
		if err := checkWord(field, name); err != nil {
			return err
		}
		if err := checkWord(field, env[name]); err != nil {
			return err
		}
		size += len(name) + len(env[name])
	}

	if size > maxProgram {
		return text.Invalid("spec.process", text.ProgramTooLong, size, maxProgram)
	}
	return nil
}

func isVariableName(name string) bool { return name != "" && !strings.Contains(name, "=") }

// checkWord checks an argument or variable for execve: valid UTF-8 without NUL.
func checkWord(field, word string) *logv1.Error {
	if strings.ContainsRune(word, 0) {
		return text.Invalid(field, text.NULByte)
	}
	if !utf8.ValidString(word) {
		return text.Invalid(field, text.NotUTF8)
	}
	return nil
}
