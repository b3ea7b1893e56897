package compose

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// A scope is a reader at one service, volume, network, secret or config.
type scope struct {
	*reader
	path []string
}

func (r *reader) within(path ...string) scope { return scope{r, path} }

func (s scope) at(keys ...string) specfile.Position { return s.locate(slices.Concat(s.path, keys)...) }

// allow refuses a value unless it is empty or one of some choices.
func (s scope) allow(at specfile.Position, value, alternative string, choices ...string) {
	if value != "" && !slices.Contains(choices, value) {
		s.refuse(at, fmt.Sprintf("%.80q is not supported", value), alternative)
	}
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func (r *reader) convertProject() {
	p := r.model
	if len(p.Services)+len(r.Inactive) == 0 {
		r.refuse(r.locate("services"), "the file has no service", "add one, or use 'blixard deploy --down'")
	}
	mounted := map[string]bool{} // the secrets of builds stay on the user's machine
	for _, name := range sortedKeys(p.Services) {
		r.Services = append(r.Services, r.within("services", name).convertService(p.Services[name]))
		for _, secret := range p.Services[name].Secrets {
			mounted[secret.Source] = true
		}
	}
	for _, key := range sortedKeys(p.Volumes) {
		s := r.within("volumes", key)
		v := p.Volumes[key]
		options := &blixardv1.VolumeDocument{Spec: &blixardv1.VolumeSpec{}}
		s.allow(s.at("driver"), v.Driver, "remove the key: x-blixard.copies keeps a volume on several hosts", "local")
		s.readExtension(v.Extensions, options, "size", "copies", "per_replica")
		if v.External && v.Extensions[extension] != nil {
			s.refuse(s.at(extension), "a deploy does not change an external volume", removeKey)
		}
		r.Volumes = append(r.Volumes, &specfile.Volume{Resource: s.resource(v.Name, v.External, v.Labels), Spec: options.Spec, PerReplica: options.PerReplica})
	}
	for _, key := range sortedKeys(p.Networks) {
		r.Networks = append(r.Networks, r.within("networks", key).convertNetwork(p.Networks[key]))
	}
	for _, key := range sortedKeys(mounted) {
		s := r.within("secrets", key)
		c := p.Secrets[key]
		r.Secrets = append(r.Secrets, &specfile.Secret{Resource: s.resource(c.Name, c.External, c.Labels), Value: s.readContent(types.FileObjectConfig(c))})
	}
	for _, key := range sortedKeys(p.Configs) {
		if c := p.Configs[key]; c.External {
			r.Secrets = append(r.Secrets, &specfile.Secret{Resource: r.within("configs", key).resource(c.Name, true, nil)})
		}
	}
}

func (s scope) resource(name string, external types.External, labels map[string]string) specfile.Resource {
	r := specfile.Resource{Name: name, External: bool(external), Position: s.at()}
	r.Labels, r.Annotations = SplitLabels(labels)
	return r
}

// SplitLabels divides Docker's labels, which can have any value. Those that a label can't have become annotations.
func SplitLabels(all map[string]string) (labels, annotations map[string]string) {
	labels = map[string]string{}
	annotations = map[string]string{}
	for key, value := range all {
		if vmspec.ValidateLabels("", map[string]string{key: value}) == nil {
			labels[key] = value
		} else {
			annotations[key] = value
		}
	}
	return labels, annotations
}

// readExtension reads some keys of x-blixard into the fields that have their names in a spec file.
func (s scope) readExtension(extensions types.Extensions, m proto.Message, keys ...string) {
	values, _ := extensions[extension].(mapping)
	for _, key := range keys {
		if value, ok := values[key]; ok {
			text, _ := json.Marshal(mapping{key: value}) // the reader rejects an empty text
			_, err := specfile.ReadMessage("", text, m)
			s.errors.Add(s.at(extension, key), err)
		}
	}
}

func (s scope) convertNetwork(n types.NetworkConfig) *specfile.Network {
	spec := &blixardv1.NetworkSpec{Internal: n.Internal}
	s.allow(s.at("driver"), n.Driver, "create the network with 'blixard network create --bridge', and mark it as external", "bridge", "overlay")
	s.allow(s.at("ipam", "driver"), n.Ipam.Driver, removeKey, "default")
	for key, enabled := range map[string]*bool{"enable_ipv4": n.EnableIPv4, "enable_ipv6": n.EnableIPv6} {
		if enabled != nil && !*enabled {
			s.noteNoEffect(s.at(key), "each network has IPv4 and IPv6")
		}
	}
	for i, pool := range n.Ipam.Config {
		spec.Cidr = pool.Subnet
		spec.Gateway = pool.Gateway
		if i > 0 {
			s.refuse(s.at("ipam", "config", pool.Subnet), "a network has one IPv4 range, and Blixard chooses its IPv6 range", "keep only one subnet")
		}
	}
	return &specfile.Network{Resource: s.resource(n.Name, n.External, n.Labels), Spec: spec}
}

// readContent returns the value of a secret or a config.
func (s scope) readContent(c types.FileObjectConfig) []byte {
	if c.File != "" && !c.External {
		content, err := s.machine.ReadFile(c.File)
		if path, _ := s.machine.Resolve(c.File); !s.errors.Add(s.at("file"), err) && s.path[0] == "secrets" {
			s.SecretPaths = append(s.SecretPaths, path)
		}
		return content
	}
	content := cmp.Or(c.Content, s.model.Environment[c.Environment])
	if c.Environment != "" && content == "" {
		s.errors.Add(s.at("environment"), errors.New("the variable "+c.Environment+" is not set"))
	}
	return []byte(content)
}
