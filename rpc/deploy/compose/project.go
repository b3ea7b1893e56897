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
	"github.com/blixard/blixard/rpc/deploy/rollout"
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
	model := r.model
	if len(model.Services) == 0 && len(r.Inactive) == 0 {
		r.refuse(r.locate("services"), "the file has no service", "add one, or use 'blixard project delete NAME'")
	}

	for _, name := range sortedKeys(model.Services) {
		r.Services = append(r.Services, r.within("services", name).convertService(model.Services[name]))
	}
	for _, key := range sortedKeys(model.Volumes) {
		r.Volumes = append(r.Volumes, r.within("volumes", key).convertVolume(model.Volumes[key]))
	}
	for _, key := range sortedKeys(model.Networks) {
		r.Networks = append(r.Networks, r.within("networks", key).convertNetwork(model.Networks[key]))
	}

	// The secrets that only builds use stay on the user's machine.
	for _, key := range mountedSecrets(model) {
		r.Secrets = append(r.Secrets, r.within("secrets", key).convertSecret(model.Secrets[key]))
	}
	for _, key := range sortedKeys(model.Configs) {
		if config := model.Configs[key]; config.External {
			resource := r.within("configs", key).resource(config.Name, config.External, nil)
			r.Secrets = append(r.Secrets, &specfile.Secret{Resource: resource})
		}
	}
}

// mountedSecrets returns the sorted keys of the secrets that a service mounts.
func mountedSecrets(model *types.Project) []string {
	mounted := map[string]bool{}
	for _, service := range model.Services {
		for _, secret := range service.Secrets {
			mounted[secret.Source] = true
		}
	}
	return sortedKeys(mounted)
}

func (s scope) convertSecret(secret types.SecretConfig) *specfile.Secret {
	return &specfile.Secret{
		Resource: s.resource(secret.Name, secret.External, secret.Labels),
		Value:    s.readContent(types.FileObjectConfig(secret)),
	}
}

func (s scope) convertVolume(volume types.VolumeConfig) *specfile.Volume {
	s.allow(s.at("driver"), volume.Driver, "remove the key: x-blixard.copies keeps a volume on several hosts", "local")

	options := &blixardv1.VolumeDocument{Spec: &blixardv1.VolumeSpec{}}
	s.readExtension(volume.Extensions, options, "size", "copies", "backup", "per_replica")
	if volume.External && volume.Extensions[extension] != nil {
		s.refuse(s.at(extension), "a deploy does not change an external volume", removeKey)
	}
	return &specfile.Volume{
		Resource:   s.resource(volume.Name, volume.External, volume.Labels),
		Spec:       options.Spec,
		PerReplica: options.PerReplica,
	}
}

func (s scope) resource(name string, external types.External, labels map[string]string) specfile.Resource {
	r := specfile.Resource{Name: clusterName(name), External: bool(external), Position: s.at()}
	r.Labels, r.Annotations = SplitLabels(labels)
	return r
}

// clusterName returns the name of a volume, a network or a secret in the cluster. Docker's names can be longer.
func clusterName(name string) string { return rollout.Shorten(name, vmspec.MaxName) }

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

func (s scope) convertNetwork(network types.NetworkConfig) *specfile.Network {
	s.allow(s.at("driver"), network.Driver,
		"create the network with 'blixard network create --bridge', and mark it as external", "bridge", "overlay")
	s.allow(s.at("ipam", "driver"), network.Ipam.Driver, removeKey, "default")

	if network.EnableIPv4 != nil && !*network.EnableIPv4 {
		s.noteNoEffect(s.at("enable_ipv4"), "each network has IPv4")
	}

	spec := &blixardv1.NetworkSpec{Internal: network.Internal, Ipv6: network.EnableIPv6 != nil && *network.EnableIPv6}
	for i, pool := range network.Ipam.Config {
		spec.Cidr = pool.Subnet
		spec.Gateway = pool.Gateway
		if i > 0 {
			s.refuse(s.at("ipam", "config", pool.Subnet), "a network has one IPv4 range, and Blixard chooses its IPv6 range", "keep only one subnet")
		}
	}
	return &specfile.Network{Resource: s.resource(network.Name, network.External, network.Labels), Spec: spec}
}

// contentSource has the path of a file, or else the content itself.
type contentSource struct{ file, text string }

// readContent returns the value of a secret or a config. Equal values share their memory.
func (s scope) readContent(object types.FileObjectConfig) []byte {
	if object.File != "" && !object.External {
		content, err := s.readOnce(contentSource{file: object.File})
		if s.errors.Add(s.at("file"), err) {
			return content
		}
		if s.path[0] == "secrets" {
			path, _ := s.machine.Resolve(object.File) // ReadFile has resolved it too
			s.SecretPaths = append(s.SecretPaths, path)
		}
		return content
	}

	content := cmp.Or(object.Content, s.model.Environment[object.Environment])
	if object.Environment != "" && content == "" {
		s.errors.Add(s.at("environment"), errors.New("the variable "+object.Environment+" is not set"))
	}
	value, _ := s.readOnce(contentSource{text: content}) // only a file can fail
	return value
}

func (r *reader) readOnce(source contentSource) (content []byte, err error) {
	if content, isRead := r.contents[source]; isRead {
		return content, nil
	}

	content = []byte(source.text)
	if source.file != "" {
		content, err = r.machine.ReadFile(source.file)
	}
	if err == nil {
		r.contents[source] = content
	}
	return content, err
}
