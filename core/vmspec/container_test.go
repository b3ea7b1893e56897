package vmspec

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestImageReference(t *testing.T) {
	for name, want := range map[string]string{
		"nginx": "nginx:latest", "nginx:1.29": "nginx:1.29", "docker.io/library/nginx": "nginx:latest", "docker.io/me/app": "me/app:latest",
		"localhost:5000/app": "localhost:5000/app:latest", "ghcr.io/me/app@sha256:" + strings.Repeat("a", 64): "ghcr.io/me/app@sha256:" + strings.Repeat("a", 64),
		"registry.example/library/nginx:1": "registry.example/library/nginx:1",
		"":                                 "", "/": "", "a/": "", "../a": "", "a//b": "", "a b": "", "-a": "", "nginx:": "", "a\x00": "", "ä": "", strings.Repeat("a", 300): "",
	} {
		if got, err := ImageReference("f", name); got != want || (err == nil) != (want != "") {
			t.Errorf("%q is %q, %v; want %q", name, got, err, want)
		}
	}
}

func TestImageNames(t *testing.T) {
	for name, ok := range map[string]bool{"debian.img": true, "vmlinuz-6.1.0-59-cloud-amd64": true, "a_b": true, ".hidden": false, "a/b": false, "": false, "a b": false} {
		if err := ValidateImageName(name); (err == nil) != ok {
			t.Errorf("%q: %v", name, err)
		}
	}
}

func TestContainerSpecs(t *testing.T) {
	spec := func(change func(s *logv1.VMSpec, c *logv1.ContainerImage)) *logv1.VMSpec {
		c := &logv1.ContainerImage{Reference: "web"}
		s := &logv1.VMSpec{Source: &logv1.VMSpec_Container{Container: c}}
		change(s, c)
		return s
	}
	for field, change := range map[string]func(s *logv1.VMSpec, c *logv1.ContainerImage){
		"": func(s *logv1.VMSpec, _ *logv1.ContainerImage) {
			s.Volumes = []*logv1.VolumeMount{{Volume: "data", MountPoint: "/data"}}
		},
		"spec.container.reference":   func(_ *logv1.VMSpec, c *logv1.ContainerImage) { c.Reference = "a b" },
		"spec.container.size_mib":    func(_ *logv1.VMSpec, c *logv1.ContainerImage) { c.SizeMib = 1 },
		"spec.container.env":         func(_ *logv1.VMSpec, c *logv1.ContainerImage) { c.Env = map[string]string{"A=": "b"} },
		"spec.container.working_dir": func(_ *logv1.VMSpec, c *logv1.ContainerImage) { c.WorkingDir = "srv" },
		"spec.container.user":        func(_ *logv1.VMSpec, c *logv1.ContainerImage) { c.User = "a b" },
		"spec.volumes[0].mount_point": func(s *logv1.VMSpec, _ *logv1.ContainerImage) {
			s.Volumes = []*logv1.VolumeMount{{Volume: "data", MountPoint: "/proc/x"}}
		},
		"spec.volumes[0].disk": func(s *logv1.VMSpec, _ *logv1.ContainerImage) { s.Volumes = []*logv1.VolumeMount{{Volume: "root"}} },
		"spec.hypervisor":      func(s *logv1.VMSpec, _ *logv1.ContainerImage) { s.Hypervisor = logv1.Hypervisor_HYPERVISOR_FIRECRACKER },
		"spec.warm":            func(s *logv1.VMSpec, _ *logv1.ContainerImage) { s.Warm = true },
	} {
		if err := ValidateVM("a", spec(change)); err.GetField() != field {
			t.Errorf("the refusal is %v, want one of %q", err, field)
		}
	}
}
