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
	delete(labels, string(MountSources))
	delete(labels, string(MountSeals))
	maps.Copy(labels, item.GetLabels())
	return labels
}

// A MountAnnotation is an annotation with a text for each uploaded mount, by its mount point.
type MountAnnotation string

const (
	// MountSources has the local paths, because a spec has only the digests.
	MountSources MountAnnotation = "blixard/mount-sources"
	// MountSeals has the proofs that a user has chosen those paths: see package draft.
	MountSeals MountAnnotation = "blixard/mount-seals"
)

func (key MountAnnotation) all(annotations map[string]string) map[string]string {
	var texts map[string]string
	err := json.Unmarshal([]byte(annotations[string(key)]), &texts)
	if err != nil || texts == nil {
		return map[string]string{}
	}
	return texts
}

// Get returns the text for a mount point, or "".
func (key MountAnnotation) Get(annotations map[string]string, mountPoint string) string {
	return key.all(annotations)[mountPoint]
}

// Set stores the text for a mount point, unless the annotations would become too large. An empty text removes it.
func (key MountAnnotation) Set(annotations map[string]string, mountPoint, text string) {
	texts := key.all(annotations)
	texts[mountPoint] = text
	if text == "" {
		delete(texts, mountPoint)
	}
	if len(texts) == 0 {
		delete(annotations, string(key))
		return
	}

	changed := maps.Clone(annotations)
	changed[string(key)], _ = marshal(texts, "") // strings can always be encoded
	if vmspec.ValidateAnnotations("", changed) == nil {
		annotations[string(key)] = changed[string(key)]
	}
}
