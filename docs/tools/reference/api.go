package main

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/rpc/gate"
)

const apiPackage = "blixard.v1"

// These fields mean the same in all messages that don't describe them.
var (
	standardFields = map[protoreflect.Name]string{
		"name":        "The name, which is unique among those of its kind.",
		"uid":         "Identifies the resource, also after another one gets its name.",
		"revision":    "The revision of the cluster that this state belongs to.",
		"labels":      "Keys and values by which you can select the resource.",
		"annotations": "Keys and values for your own programs.",
		"create_time": "The time of creation.",
		"request_id":  "Makes a retry safe: the cluster executes requests with the same id only once.",
		"cluster_id":  "The id of the cluster.",
	}
	standardRequestFields = map[protoreflect.Name]string{
		"name":       "The name of the resource.",
		"uid":        "If set, the request fails when the name belongs to a resource with another uid.",
		"revision":   "If set, the request fails when a user has changed the resource since this revision.",
		"page_token": "The next_page_token of the previous page, or empty for the first page.",
	}
)

// API adds a page for each .proto file of the public API, and returns their index.
func (g *generator) API() string {
	var files []protoreflect.FileDescriptor
	protoregistry.GlobalFiles.RangeFilesByPackage(apiPackage, func(file protoreflect.FileDescriptor) bool {
		files = append(files, file)
		return true
	})
	slices.SortFunc(files, func(a, b protoreflect.FileDescriptor) int { return cmp.Compare(a.Path(), b.Path()) })

	index := newTable("File", "Content")
	for _, file := range files {
		g.addPage("api/"+apiPageName(file), g.apiPage(file))

		var subject protoreflect.Descriptor = file.Messages().Get(0)
		if file.Services().Len() > 0 {
			subject = file.Services().Get(0)
		}
		summary, _, _ := strings.Cut(g.comments.Of(subject), ". ")
		index.add(link(path.Base(file.Path()), "api/"+apiPageName(file)), prose(sentence(summary)))
	}
	return index.String()
}

func apiPageName(file protoreflect.FileDescriptor) string {
	return strings.TrimSuffix(path.Base(file.Path()), ".proto") + ".md"
}

func (g *generator) apiPage(file protoreflect.FileDescriptor) string {
	name := path.Base(file.Path())
	page := blocks{"# " + name, "This page describes the part of [the API](../api.md) that " + link(name, "../../../proto/"+file.Path()) + " defines."}

	for _, service := range all(file.Services()) {
		page.add("## "+string(service.Name()), g.describeDeclaration(service))
		for _, method := range all(service.Methods()) {
			page.add("### "+string(method.Name()), g.describeDeclaration(method), signature(method))
		}
	}

	page.add("## Messages")
	for _, message := range all(file.Messages()) {
		page.add("### "+string(message.Name()), g.describeMessage(message), cmp.Or(g.messageFields(message), "It has no fields."))
	}

	if file.Enums().Len() > 0 {
		page.add("## Enums")
	}
	for _, enum := range all(file.Enums()) {
		values := newTable("Value", "Meaning")
		unspecified := enum.Values().Get(0)
		values.add(code(string(unspecified.Name())), prose(cmp.Or(g.comments.Of(unspecified), "Not set.")))
		for _, value := range all(enum.Values())[1:] {
			values.add(code(string(value.Name())), g.describeDeclaration(value))
		}
		page.add("### "+string(enum.Name()), g.describeDeclaration(enum), values.String())
	}
	return page.String()
}

func (g *generator) describeDeclaration(d protoreflect.Descriptor) string {
	return g.describe(string(d.FullName()), g.comments.Of(d))
}

func (g *generator) describeMessage(message protoreflect.MessageDescriptor) string {
	return g.describe(string(message.FullName()), cmp.Or(g.comments.Of(message), useInMethod(message)))
}

// useInMethod describes a request or a response, which needs no comment because its method has one.
// It returns "" for other messages.
func useInMethod(message protoreflect.MessageDescriptor) string {
	for _, suffix := range []string{"Request", "Response"} {
		if method, ok := strings.CutSuffix(string(message.Name()), suffix); ok {
			return "The " + strings.ToLower(suffix) + " of " + method + "."
		}
	}
	return ""
}

func signature(method protoreflect.MethodDescriptor) string {
	request := typeLink("", method.Input())
	if method.IsStreamingClient() {
		request = "a stream of " + request
	}
	response := typeLink("", method.Output())
	if method.IsStreamingServer() {
		response = "a stream of " + response
	}

	right := gate.RightFor(fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name()))
	needs := "the role **" + strings.ToLower(strings.TrimPrefix(right.Role().String(), "ROLE_")) + "**"
	if other, ok := rightsWithoutRole[right]; ok {
		needs = other
	}
	return fmt.Sprintf("Takes %s and returns %s. Needs %s.", request, response, needs)
}

var rightsWithoutRole = map[access.Right]string{access.Known: "a valid token or key, with any role", access.Login: "an invitation"}

func (g *generator) messageFields(message protoreflect.MessageDescriptor) string {
	fields := newTable("Field", "Type", "Description")
	for _, field := range all(message.Fields()) {
		description := g.comments.OfField(field)
		if strings.HasSuffix(string(message.Name()), "Request") {
			description = cmp.Or(description, standardRequestFields[field.Name()])
		}
		description = cmp.Or(description, standardFields[field.Name()])
		if field.Message() != nil {
			description = cmp.Or(description, useInMethod(field.Message()))
		}
		fields.add(code(string(field.Name())), fieldType(field), g.describe(string(field.FullName()), description))
	}
	return joinNonEmpty("\n\n", fields.String(), exclusions(all(message.Fields())))
}

// exclusions returns a sentence for each group of fields that exclude each other.
func exclusions[F protoreflect.FieldDescriptor](fields []F) string {
	var sentences []string
	for _, field := range fields {
		oneof := field.ContainingOneof()
		if oneof == nil || oneof.IsSynthetic() {
			continue
		}
		var names []string
		for _, alternative := range all(oneof.Fields()) {
			names = append(names, string(alternative.Name()))
		}
		sentences = append(sentences, "Only one of these can be set: "+codeList(names)+".")
	}
	return strings.Join(slices.Compact(sentences), " ")
}

func fieldType(field protoreflect.FieldDescriptor) string {
	name := field.Kind().String()
	switch {
	case field.IsMap():
		return "map of " + fieldType(field.MapValue())
	case field.Message() != nil:
		name = typeLink("", field.Message())
	case field.Enum() != nil:
		name = typeLink("", field.Enum())
	}

	if field.IsList() {
		return "list of " + name
	}
	if field.HasOptionalKeyword() {
		return "optional " + name
	}
	return name
}

// typeLink links to a message or an enum, whose page is in dir. Protobuf's own types are only named.
func typeLink(dir string, d protoreflect.Descriptor) string {
	name := string(d.Name())
	if d.ParentFile().Package() != apiPackage {
		return name
	}
	return link(name, dir+apiPageName(d.ParentFile())+anchor(name))
}

type descriptorList[D any] interface {
	Len() int
	Get(i int) D
}

func all[D any](list descriptorList[D]) (descriptors []D) {
	for i := range list.Len() {
		descriptors = append(descriptors, list.Get(i))
	}
	return descriptors
}
