package cli

import (
	"cmp"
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
	for _, f := range reflect.VisibleFields(command) {
		name := cmp.Or(f.Tag.Get("name"), strings.ToLower(f.Name))
		switch _, isCommand := f.Tag.Lookup("cmd"); {
		case !isCommand:
			if args[0] == "--"+name && f.Type.Kind() != reflect.Bool && len(args) > 2 {
				return otherCommands(command, args[2:])
			}
		case args[0] == name || slices.Contains(strings.FieldsFunc(f.Tag.Get("aliases"), func(r rune) bool { return r == ',' }), args[0]):
			selected = f.Type
		default:
			others = append(others, f.Name)
		}
	}
	if selected == nil {
		return nil
	}
	return append(otherCommands(selected, args[1:]), "^"+command.Name()+`\.(`+strings.Join(others, "|")+")$")
}
