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
	c := readComments()
	kindNames := slices.Sorted(maps.Keys(kinds))
	var cases []object
	for _, kind := range kindNames {
		cases = append(cases, c.kindSchema(kind))
	}

	hasName := object{"required": []string{"name"}}
	hasOnlyExtensions := object{"propertyNames": object{"pattern": "^" + extensionPrefix}, "minProperties": 1}
	kind := object{"enum": kindNames, "description": "The kind of resource that the document describes (default: vm)."}
	return object{
		"$schema":    "http://json-schema.org/draft-07/schema#",
		"title":      "Blixard spec file",
		"type":       "object",
		"properties": object{kindKey: kind},
		"anyOf":      []object{hasName, hasOnlyExtensions},
		"allOf":      cases,
	}
}

// kindSchema returns a schema that applies only to the documents of one kind.
func (c comments) kindSchema(kind string) object {
	condition := object{"properties": object{kindKey: object{"const": kind}}}
	if kind != vmKind {
		condition["required"] = []string{kindKey}
	}

	schema := c.mappingSchema(kinds[kind].ProtoReflect().Descriptor())
	schema["properties"].(object)[kindKey] = true
	schema["patternProperties"] = object{"^" + extensionPrefix: object{"description": "Ignored. Use it to define anchors."}}
	return object{"if": condition, "then": schema}
}

// readComments returns the comments of all .proto files that describe specs.
func readComments() comments {
	all := comments{}
	files, _ := blixardv1.SpecSources.ReadDir(".") // embedded files can always be read
	for _, file := range files {
		source, _ := blixardv1.SpecSources.ReadFile(file.Name())
		maps.Copy(all, parseComments(string(source)))
	}
	return all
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
	if f.Enum() == nil {
		return text
	}

	values := f.Enum().Values()
	for i := range values.Len() {
		value := values.Get(i)
		if comment := c.of(value); comment != "" {
			word := strings.Replace(enumWord(value), "unspecified", "not set", 1)
			text = join("\n", text, word+": "+comment)
		}
	}
	return text
}

func (c comments) mappingSchema(m protoreflect.MessageDescriptor) object {
	properties := object{}
	exclusions := object{}
	for _, field := range fieldsOf(m) {
		schema := c.fieldSchema(field)
		if text := c.describe(field); text != "" {
			schema["description"] = text
		}
		properties[keyOf(field)] = schema

		// A field of a oneof forbids the other ones.
		if oneof := field.ContainingOneof(); oneof != nil {
			others := object{}
			for i := range oneof.Fields().Len() {
				others[keyOf(oneof.Fields().Get(i))] = false
			}
			delete(others, keyOf(field))
			exclusions[keyOf(field)] = object{"properties": others}
		}
	}

	schema := object{"type": "object", "properties": properties, "additionalProperties": false}
	if len(exclusions) > 0 {
		schema["dependencies"] = exclusions
	}
	return schema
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
		short := object{"type": "string", "minLength": 1, "description": "Short form: " + form.syntax + "."}
		return object{"anyOf": []object{short, s}}
	}
	return s
}
