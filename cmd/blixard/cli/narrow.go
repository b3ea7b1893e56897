package cli

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// otherCommands returns patterns for kong.IgnoreFields, which match the commands that a command line can't select.
// kong needs much more time for the whole grammar than a command for its request.
// The field of a command must not have the name of a flag's field, because a pattern would match both.
func otherCommands(command reflect.Type, args []string) []string {
	if len(args) == 0 || command.Kind() != reflect.Struct {
		return nil
	}

	var selected reflect.Type
	var others []string
	for _, field := range reflect.VisibleFields(command) {
		name := cmp.Or(field.Tag.Get("name"), strings.ToLower(field.Name))
		if _, isCommand := field.Tag.Lookup("cmd"); !isCommand {
			// A flag and its value may precede the command.
			isFlagWithValue := args[0] == "--"+name && field.Type.Kind() != reflect.Bool
			if isFlagWithValue && len(args) > 2 {
				return otherCommands(command, args[2:])
			}
			continue
		}

		if args[0] == name || hasAlias(field, args[0]) {
			selected = field.Type
		} else {
			others = append(others, field.Name)
		}
	}
	if selected == nil {
		return nil
	}

	pattern := fmt.Sprintf(`^%s\.(%s)$`, command.Name(), strings.Join(others, "|"))
	return append(otherCommands(selected, args[1:]), pattern)
}

// hasAlias reports whether the field of a command declares an alias.
func hasAlias(command reflect.StructField, alias string) bool {
	aliases := command.Tag.Get("aliases")
	return aliases != "" && slices.Contains(strings.Split(aliases, ","), alias)
}
