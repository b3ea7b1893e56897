package specfile

import (
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A shortForm is a string that a file may have instead of a mapping.
type shortForm struct {
	syntax string // for people
	parse  func(text string) (proto.Message, error)
	format func(proto.Message) string // may lose fields
}

// shortForms has the short forms by the names of their messages.
var shortForms = map[protoreflect.FullName]shortForm{
	"blixard.v1.PortForward":    newShortForm(portSyntax, ParsePort, formatPort),
	"blixard.v1.VolumeMount":    newShortForm("NAME or NAME:ro", ParseMount, formatMount),
	"blixard.v1.SecretMount":    newShortForm(secretSyntax, ParseSecret, formatSecret),
	"blixard.v1.ContainerImage": newShortForm("a name such as nginx:1.29", parseContainerImage, (*blixardv1.ContainerImage).GetReference),
	"blixard.v1.ImageRef":       newShortForm(referenceSyntax, parseReference, func(*blixardv1.ImageRef) string { return "" }),
}

func newShortForm[M proto.Message](syntax string, parse func(string) (M, error), format func(M) string) shortForm {
	return shortForm{
		syntax: syntax,
		parse:  func(text string) (proto.Message, error) { return parse(text) },
		format: func(m proto.Message) string { return format(m.(M)) },
	}
}

// shorten returns the short form of a message, and reports whether that has all fields of the message.
func shorten(m protoreflect.Message) (string, bool) {
	form, ok := shortForms[m.Descriptor().FullName()]
	if !ok {
		return "", false
	}
	text := form.format(m.Interface())
	parsed, err := form.parse(text)
	return text, err == nil && proto.Equal(parsed, m.Interface())
}

// ParseMount parses NAME[:ro|:rw].
func ParseMount(text string) (*blixardv1.VolumeMount, error) {
	name, mode, hasMode := strings.Cut(text, ":")
	isValidMode := !hasMode || mode == "ro" || mode == "rw"
	if name == "" || !isValidMode {
		return nil, fmt.Errorf("%.80q is not NAME or NAME:ro", text)
	}
	return &blixardv1.VolumeMount{Volume: name, ReadOnly: mode == "ro"}, nil
}

func formatMount(m *blixardv1.VolumeMount) string {
	if m.ReadOnly {
		return m.Volume + ":ro"
	}
	return m.Volume
}

func parseContainerImage(text string) (*blixardv1.ContainerImage, error) {
	if text == "" {
		return nil, errEmpty
	}
	return &blixardv1.ContainerImage{Reference: text}, nil
}

const referenceSyntax = "a path, sha256:DIGEST or the name of an image"

// parseReference returns the empty target of a [Reference].
func parseReference(text string) (*blixardv1.ImageRef, error) {
	if text == "" {
		return nil, errEmpty
	}
	return &blixardv1.ImageRef{}, nil
}

var errEmpty = errors.New("the value is empty")
