package specfile

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type object = map[string]any

// Schema returns the JSON schema of one document of a spec file, for encoding/json. The schema uses
// draft 7, which editors support best. The descriptions are the comments of the API.
func Schema() map[string]any {
	c := comments{}
	files, _ := blixardv1.SpecSources.ReadDir(".") // embedded files can always be read
	for _, f := range files {
		source, _ := blixardv1.SpecSources.ReadFile(f.Name())
		maps.Copy(c, parseComments(string(source)))
	}
	var cases []object
	names := slices.Sorted(maps.Keys(kinds))
	for _, kind := range names {
		condition := object{"properties": object{kindKey: object{"const": kind}}}
		s := c.mappingSchema(kinds[kind].ProtoReflect().Descriptor())
		if kind != vmKind {
			condition["required"] = []string{kindKey}
		}
		s["properties"].(object)[kindKey] = true
		s["patternProperties"] = object{"^" + extensionPrefix: object{"description": "Ignored. Use it to define anchors."}}
		cases = append(cases, object{"if": condition, "then": s})
	}
	s := object{"$schema": "http://json-schema.org/draft-07/schema#", "title": "Blixard spec file", "type": "object", "allOf": cases}
	s["properties"] = object{kindKey: object{"enum": names, "description": "The kind of resource that the document describes (default: vm)."}}
	s["anyOf"] = []object{{"required": []string{"name"}}, {"propertyNames": object{"pattern": "^" + extensionPrefix}, "minProperties": 1}}
	return s
}

// comments has the comments of a .proto file, by names such as Disk and Disk.name.
type comments map[string]string

// parseComments reads a formatted .proto file without nested messages. Descriptors in Go have no comments.
func parseComments(source string) comments {
	c := comments{}
	var parent, comment string
	for line := range strings.Lines(source) {
		if text, ok := strings.CutPrefix(strings.TrimSpace(line), "//"); ok {
			comment = join(" ", comment, withEnumWords(strings.TrimSpace(text)))
			continue
		}
		declaration, _, isField := strings.Cut(line, " = ")
		switch words := strings.Fields(declaration); {
		case isField:
			c[parent+"."+words[len(words)-1]] = comment
		case len(words) > 1 && (words[0] == "message" || words[0] == "enum"):
			parent = words[1]
			c[parent] = comment
		}
		comment = ""
	}
	return c
}

func (c comments) of(d protoreflect.Descriptor) string {
	return c[string(d.Parent().Name())+"."+string(d.Name())]
}

// describe returns the comment of a field, or else of its message. Those of enum values follow it.
func (c comments) describe(f protoreflect.FieldDescriptor) string {
	text := c.of(f)
	if text == "" && f.Message() != nil {
		return c[string(f.Message().Name())]
	}
	for i := 0; f.Enum() != nil && i < f.Enum().Values().Len(); i++ {
		if v := f.Enum().Values().Get(i); c.of(v) != "" {
			text = join("\n", text, strings.Replace(enumWord(v), "unspecified", "not set", 1)+": "+c.of(v))
		}
	}
	return text
}

func (c comments) mappingSchema(m protoreflect.MessageDescriptor) object {
	properties := object{}
	exclusions := object{}
	for _, f := range fieldsOf(m) {
		s := c.fieldSchema(f)
		if text := c.describe(f); text != "" {
			s["description"] = text
		}
		properties[keyOf(f)] = s
		if o := f.ContainingOneof(); o != nil {
			others := object{}
			for i := range o.Fields().Len() {
				others[keyOf(o.Fields().Get(i))] = false
			}
			delete(others, keyOf(f))
			exclusions[keyOf(f)] = object{"properties": others}
		}
	}
	s := object{"type": "object", "properties": properties, "additionalProperties": false}
	if len(exclusions) > 0 {
		s["dependencies"] = exclusions
	}
	return s
}

func (c comments) fieldSchema(f protoreflect.FieldDescriptor) object {
	switch {
	case f.IsMap():
		return object{"type": "object", "additionalProperties": c.valueSchema(f.MapValue())}
	case f.IsList():
		return object{"type": "array", "items": c.valueSchema(f)}
	}
	return c.valueSchema(f)
}

func (c comments) valueSchema(f protoreflect.FieldDescriptor) object {
	if !isMapping(f) {
		return maps.Clone(scalarOf(f).schema)
	}
	s := c.mappingSchema(f.Message())
	if form, ok := shortForms[f.Message().FullName()]; ok {
		return object{"anyOf": []object{{"type": "string", "minLength": 1, "description": "Short form: " + form.syntax + "."}, s}}
	}
	return s
}
