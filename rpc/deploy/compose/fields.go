package compose

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// keysOfFields has the keys of a service from which a field of its spec can come, unless the key has the field's name.
var keysOfFields = map[string]string{
	"reference":          "image",
	"image":              "environment env_file command entrypoint", // their total size
	"args":               "command entrypoint image",
	"env":                "environment env_file",
	"files":              "volumes configs",
	"disks":              "volumes configs",
	"shares":             "volumes",
	"binds":              "volumes configs",
	"machine":            "volumes", // the number of devices
	"tmpfs":              "tmpfs volumes",
	"secrets":            "secrets configs",
	"domain_name":        "domainname",
	"dns_options":        "dns_opt",
	"groups":             "group_add",
	"labels":             "labels label_file deploy.labels",
	"annotations":        "labels annotations label_file deploy.labels",
	"interfaces":         "networks",
	"aliases":            "networks container_name",
	"mac":                "mac_address networks",
	"ports":              "ports",
	"health":             "healthcheck",
	"start_after":        "depends_on",
	"stop_grace":         "stop_grace_period",
	"memory":             "mem_limit deploy.resources mem_reservation",
	"memory_reservation": "mem_reservation deploy.resources",
	"vcpus":              "cpus cpu_count deploy.resources",
	"pids_limit":         "pids_limit deploy.resources",
	"require":            "deploy.placement",
}

var (
	programPrefix = regexp.MustCompile(`^(spec\.)?(image\.|boot\.(program\.)?)?(guest\.)?`)
	fieldName     = regexp.MustCompile(`[a-z][a-z_]*`)
)

// keyOf is specfile.VM.KeyOf for the service of the scope. Without such a key, the position is that of the service.
func (s scope) keyOf(field, item string) specfile.Position {
	field = strings.TrimSuffix(programPrefix.ReplaceAllString(field, ""), "_bytes")
	names := fieldName.FindAllString(field, 2)
	if len(names) == 0 {
		return s.at()
	}
	name := names[0]
	if inner := names[len(names)-1]; name == "interfaces" && keysOfFields[inner] != "" {
		name = inner
	}

	var paths [][]string
	for key := range strings.FieldsSeq(cmp.Or(keysOfFields[name], name+" "+extension+"."+name)) {
		paths = append(paths, slices.Concat(s.path, strings.Split(key, ".")))
	}
	for _, path := range append(paths, []string{extension, name}) {
		at, isWritten := s.search(path)
		if !isWritten {
			continue
		}
		if exact, hasItem := s.search(append(path, item)); hasItem && item != "" {
			return exact
		}
		return at
	}
	return s.at()
}

// removeField removes a field such as spec.volumes[1].mount_point from a message, so that the next mistake can be found.
// Of a list, only the element is removed, and item is a text by which a file has that element.
func removeField(m protoreflect.Message, field string) (item string) {
	first, rest, hasRest := strings.Cut(strings.TrimPrefix(field, "spec."), ".")
	name, indexText, hasIndex := strings.Cut(strings.TrimSuffix(first, "]"), "[")
	descriptor := m.Descriptor().Fields().ByName(protoreflect.Name(name))
	if descriptor == nil {
		return ""
	}

	if !hasIndex || !descriptor.IsList() {
		isParent := hasRest && descriptor.Message() != nil && descriptor.Cardinality() != protoreflect.Repeated
		if isParent {
			return removeField(m.Mutable(descriptor).Message(), rest)
		}
		m.Clear(descriptor)
		return ""
	}

	list := m.Mutable(descriptor).List()
	index, err := strconv.Atoi(indexText)
	if err != nil || index >= list.Len() {
		return ""
	}
	element := list.Get(index)
	if name == "interfaces" && hasRest { // an interface has the values of several keys
		return removeField(element.Message(), rest)
	}

	for i := index + 1; i < list.Len(); i++ {
		list.Set(i-1, list.Get(i))
	}
	list.Truncate(list.Len() - 1)
	return textOf(element)
}

func textOf(element protoreflect.Value) string {
	message, isMessage := element.Interface().(protoreflect.Message)
	if !isMessage {
		name, _, _ := strings.Cut(element.String(), "=")
		return name
	}

	switch m := message.Interface().(type) {
	case *blixardv1.PortForward:
		return fmt.Sprint(m.GuestPort)
	case interface{ GetMountPoint() string }:
		return m.GetMountPoint()
	}
	return ""
}
