package resource

import (
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Image converts an image. nodeName returns the name of a node.
func Image(a *logv1.ArtifactRecord, nodeName func(uint64) string) *blixardv1.Image {
	return &blixardv1.Image{
		Name:        a.Name,
		Uid:         a.Digest,
		Labels:      a.GetTags().GetLabels(),
		Annotations: a.GetTags().GetAnnotations(),
		Revision:    a.Revision,
		CreateTime:  a.CreateTime,
		Spec:        &blixardv1.ImageSpec{Digest: a.Digest, SizeBytes: a.Size, Container: convertContainer(a.Container)},
		Status:      &blixardv1.ImageStatus{UseCount: a.References, Nodes: existingNames(a.Nodes, nodeName), Expires: record.ImageExpires(a)},
	}
}

func convertContainer(c *logv1.ContainerConfig) *blixardv1.ContainerConfig {
	if c == nil {
		return nil
	}
	return &blixardv1.ContainerConfig{
		References:     c.References,
		ManifestDigest: c.ManifestDigest,
		Architecture:   c.Architecture,
		Entrypoint:     c.Entrypoint,
		Command:        c.Command,
		Env:            c.Env,
		WorkingDir:     c.WorkingDir,
		User:           c.User,
		StopSignal:     c.StopSignal,
		Volumes:        c.Volumes,
		ExposedPorts:   c.ExposedPorts,
		Health:         c.Health,
	}
}

// ContainerRecord converts the configuration of an uploaded image. The result has no digest of a manifest, which only a pull can verify.
func ContainerRecord(c *blixardv1.ContainerConfig) *logv1.ContainerConfig {
	return &logv1.ContainerConfig{
		Architecture: c.Architecture,
		Entrypoint:   c.Entrypoint,
		Command:      c.Command,
		Env:          c.Env,
		WorkingDir:   c.WorkingDir,
		User:         c.User,
		StopSignal:   c.StopSignal,
		Volumes:      c.Volumes,
		ExposedPorts: c.ExposedPorts,
		Health:       c.Health,
	}
}

// GuestKernel converts a kernel for VMs with container images.
func GuestKernel(k *logv1.GuestKernel) *blixardv1.GuestKernel {
	return &blixardv1.GuestKernel{
		Version:      k.Version,
		Kernel:       k.Kernel,
		Initrd:       k.Initrd,
		Modules:      k.Modules,
		CreateTime:   k.CreateTime,
		Pinned:       k.Pinned,
		Distribution: k.Distribution,
	}
}
