package main

import (
	"reflect"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/projectcmd"
	"github.com/blixard/blixard/cmd/blixard/cli/statuscmd"
)

// printedValues is like printed, for the commands that derive their result from several calls.
var printedValues = map[string]any{
	"compose ls":   projectcmd.List{},
	"project list": projectcmd.List{},
	"status":       statuscmd.Report{},
}

// typeSchema returns the schema of a Go type whose slices and maps are never nil.
func typeSchema(t reflect.Type) object {
	switch t.Kind() {
	case reflect.Bool:
		return object{"type": "boolean"}
	case reflect.Int:
		return object{"type": "integer"}
	case reflect.String:
		return object{"type": "string"}
	case reflect.Slice:
		return object{"type": "array", "items": typeSchema(t.Elem())}
	case reflect.Map:
		return object{"type": "object", "additionalProperties": typeSchema(t.Elem())}
	}

	properties := object{}
	var required []string
	for _, field := range reflect.VisibleFields(t) {
		if name := field.Tag.Get("json"); name != "" {
			properties[name] = typeSchema(field.Type)
			required = append(required, name)
		}
	}
	slices.Sort(required)
	return object{"type": "object", "properties": properties, "required": required}
}
