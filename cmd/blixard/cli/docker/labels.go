package docker

import (
	"encoding/json"
	"maps"
	"strings"

	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/rpc/deploy/compose"
)

// ParseLabels parses values of --label. Docker allows any value, so those that labels can't have become annotations.
func ParseLabels(flags []string) (labels, annotations map[string]string) {
	all := map[string]string{}
	for _, flag := range flags {
		key, value, _ := strings.Cut(flag, "=")
		all[key] = value
	}
	return compose.SplitLabels(all)
}

// labeled is a VM or a volume.
type labeled interface {
	GetLabels() map[string]string
	GetAnnotations() map[string]string
}

// labelsOf returns the labels of Docker, which ParseLabels has split.
func labelsOf(item labeled) map[string]string {
	labels := map[string]string{}
	maps.Copy(labels, item.GetAnnotations())
	delete(labels, sourcesKey)
	maps.Copy(labels, item.GetLabels())
	return labels
}

// sourcesKey is the annotation with the local paths of uploaded mounts, because a spec has only their digests.
const sourcesKey = "blixard/mount-sources"

// Sources returns the local paths of uploaded mounts, by their mount points.
func Sources(annotations map[string]string) map[string]string {
	var sources map[string]string
	err := json.Unmarshal([]byte(annotations[sourcesKey]), &sources)
	if err != nil || sources == nil {
		return map[string]string{}
	}
	return sources
}

// RecordSource adds a path to the result of Sources, unless the annotations would become too large.
func RecordSource(annotations map[string]string, mountPoint, source string) {
	sources := Sources(annotations)
	sources[mountPoint] = source

	changed := maps.Clone(annotations)
	changed[sourcesKey], _ = marshal(sources, "") // strings can always be encoded
	if vmspec.ValidateAnnotations("", changed) == nil {
		annotations[sourcesKey] = changed[sourcesKey]
	}
}
