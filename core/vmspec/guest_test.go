package vmspec

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestGuestOptionsHaveSyntax(t *testing.T) {
	for _, f := range []form{
		vmForm(t, ".image.guest", `image {reference: "web" guest {%s}}`),
		vmForm(t, ".boot.program.guest", "boot {"+agent+rootDisk+writableLayerDisk+`program {argv: "sh" guest {%s}}}`),
	} {
		for field, values := range map[string][]any{ // the error, a valid value, and invalid ones
			"extra_hosts": {text.ExtraHostInvalid, "db:host-gateway", "db", "db:x", "a b:10.0.0.1", "db:fe80::1%a\nb"},
			"dns":         {text.NameServerInvalid, "::1", "dns.example"},
			"dns_search":  {text.GuestNameInvalid, ".", "", "a\nb"},
			"dns_options": {text.WordInvalid, "ndots:2", "", "a\nb"},
			"tmpfs":       {text.TmpfsInvalid, "/dev/shm:size=10%", "run", "/run:bind", "/run:size=lots"},
			"ulimits":     {text.UlimitInvalid, "core=-1", "core", "none=1", "core=2:1", "core=-1:1", "core=-2"},
			"groups":      {text.WordInvalid, "audio", "", "a:b"},
			"cap_drop":    {text.CapabilityInvalid, "all", "NONE"},
			"cap_add":     {text.CapabilityInvalid, "CAP_KILL", ""},
			"sysctls":     {text.SysctlInvalid, "net.ipv4.tcp_rmem=1 2 3", "vm.a", "../a.b=1"},
		} {
			list := f.subForm("."+field+"[0]", field+": %q")
			list.wantValid(values[1])
			list.wantInvalid(values[0].(*text.Template), values[2:]...)
		}
		f.subForm(".hostname", "hostname: %q").wantSyntax(text.GuestNameInvalid, `[\w.-]*`, 64, "web.example")
		f.subForm(".binds[0]", "binds: %q").wantInvalid(text.BindInvalid, "/a", "a:/b", "/a:/", "/a:/b/../c:ro")
		f.atField(".groups").wantAtMost(256, `groups: "#"`)
		f.atField(".tmpfs[1]").wantError(`tmpfs: ["/run", "/run/:ro"]`, text.MountPointTaken, "/run")
		f.atField(".tmpfs[0]").wantError(`tmpfs: "/proc"`, text.MountPointReserved, "/proc")
	}
}

func TestProgramMemoryHasLimits(t *testing.T) {
	vmForm(t, ".memory_bytes", `image {reference: "web"} vcpus: 256 memory_bytes: %dMiB`).wantRange(text.SizeOutOfRange, 6, 15<<20)
}

func TestHealthCheckInheritsFromImage(t *testing.T) {
	image := ImageCheck([]string{"image"}, 1, 2e9, 1e18, 0, 5)
	const times = ` timeout: 2000ms start_period: 86400000ms unhealthy_threshold: 5`
	for spec, want := range map[string]string{
		``:                       `command {argv: "image"} interval: 100ms` + times,
		`interval: 700ms`:        `command {argv: "image"} interval: 700ms` + times,
		`command {argv: "spec"}`: `command {argv: "spec"} interval: 100ms` + times,
		`process {}`:             `process {}`,
	} {
		wantEqual(t, inheritHealth(parseText[*blixardv1.Health](t, spec), image), parseText[*blixardv1.Health](t, want))
	}
	wantEqual(t, ValidateContainer("config", &logv1.ContainerConfig{Health: image}), nil)
}
