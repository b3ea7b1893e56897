package qemu

import (
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/drivertest"
	"github.com/blixard/blixard/vmm/network"
)

func TestCommandLine(t *testing.T) {
	argv, err := Machine{Program: "/usr/bin/qemu-system-x86_64", TSCKHz: 2300000}.buildArgv(drivertest.SampleBoot())
	if err != nil {
		t.Fatal(err)
	}
	const want = `/usr/bin/qemu-system-x86_64
-name guest=web
-nodefaults
-no-user-config
-display none
-no-reboot
-M microvm,acpi=on,pit=off,pic=off,rtc=on
-accel tcg
-cpu max,erms=off,fsrm=off,la57=off
-smp 2
-m size=262152K
-qmp unix:/r/v/ab/qmp,server=on,wait=off
-chardev socket,id=con,path=/r/v/ab/con,server=on,wait=off,logfile=/r/v/ab/console.log.pipe,logappend=on
-serial chardev:con
-device virtio-serial-device,id=vs
-chardev socket,id=ag,path=/r/v/ab/agent,server=on,wait=off
-device virtserialport,bus=vs.0,chardev=ag,name=org.blixard.agent
-device virtio-rng-device
-device isa-debug-exit,iobase=0xf4,iosize=0x04
-global virtio-mmio.force-legacy=false
-sandbox on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny
-device virtio-balloon-device,deflate-on-oom=on,free-page-reporting=on
-drive id=d0,file=/s/vms/1-5/disks/root.raw,if=none,format=raw,cache=writeback,discard=unmap,throttling.bps-total=1000000,throttling.iops-total=100
-device virtio-blk-device,drive=d0,serial=root
-drive id=d1,file=/s/vms/1-5/disks/data.raw,if=none,format=raw,cache=writeback,discard=unmap,read-only=on,file.locking=off
-device virtio-blk-device,drive=d1,serial=data
-kernel /s/kernel
-initrd /s/initrd
-append console=ttyS0 quiet panic=-1 reboot=t nokaslr mitigations=off cryptomgr.notests init_on_alloc=0 tsc_early_khz=2300000 tsc=reliable ` +
		`blixard.name=web blixard.uid=1-5 blixard.attempt=2 root=/dev/vda x="a b"`
	if got := strings.ReplaceAll(strings.Join(argv, " "), " -", "\n-"); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	argv, err = Machine{Program: "q", KVM: true, TSCKHz: 1}.buildArgv(drivertest.SampleBoot())
	line := strings.Join(argv, " ")
	if err != nil || !strings.Contains(line, "-accel kvm") || strings.Contains(line, "tsc") || strings.Contains(line, "mitigations") {
		t.Errorf("with KVM: %s %v", line, err)
	}
	b := drivertest.SampleBoot()
	b.Q35 = true
	b.NICs = []network.NIC{{MAC: "02:00:00:00:00:01", Tap: "t"}}
	argv, err = Machine{Program: "q"}.buildArgv(b)
	line = strings.Join(argv, " ")
	if n := strings.Count(line, "-pci"); err != nil || n != 6 || !strings.Contains(line, "-M q35,") || strings.Contains(line, "-mmio") || regexp.MustCompile(`virtio-[a-z]+-device`).MatchString(line) {
		t.Errorf("as a PC, with %d devices: %s %v", n, line, err)
	}
}

func TestCommandLineHasInterfaces(t *testing.T) {
	a := &logv1.Assignment{Interfaces: []*logv1.InterfaceConfig{
		{Mac: "02:00:00:00:00:0A", Network: "shop", Address: "10.211.0.5/22", Address6: "fd00::5/64", Gateway: "10.211.0.1", Dns: []string{"10.211.0.1"}},
		{Mac: "02:00:00:00:00:0B", Network: "lan", Bridge: "br0"},
	}}
	b := drivertest.SampleBoot()
	var err error
	b.NICs, err = network.NICsOf(a)
	if err != nil {
		t.Fatal(err)
	}
	b.NICs[0].Socket = "/r/a,b/net0"
	b.NICs[1].Tap = "t1"
	argv, err := Machine{Program: "q"}.buildArgv(b)
	if err != nil {
		t.Fatal(err)
	}
	line := strings.Join(argv, " ")
	for _, want := range []string{
		"-netdev stream,id=n0,server=on,addr.type=unix,addr.path=/r/a,,b/net0 -device virtio-net-device,netdev=n0,mac=02:00:00:00:00:0a,host_mtu=1420 ",
		"-netdev tap,id=n1,ifname=t1,script=,downscript= -device virtio-net-device,netdev=n1,mac=02:00:00:00:00:0b ",
		"ip=10.211.0.5::10.211.0.1:255.255.252.0:web:eth0:off:10.211.0.1 ifname=eth0:02:00:00:00:00:0a blixard.routed=eth0,fd00::5/64,shop ifname=eth1:",
	} {
		if !strings.Contains(line, want) {
			t.Errorf("no %s in %s", want, line)
		}
	}
	for want, spoil := range map[string]func(){
		"not a MAC address":         func() { a.Interfaces[0].Mac = "x,y" },
		"not an IPv6 address":       func() { a.Interfaces[0].Address6 = "::1 init=/x" },
		"not the name of a network": func() { a.Interfaces[0].Network = "a init=/x" },
	} {
		kept := proto.CloneOf(a)
		spoil()
		if _, err := network.NICsOf(a); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", want, err)
		}
		a = kept
	}
}

func TestCommandLineEscapesUserInput(t *testing.T) {
	b := drivertest.SampleBoot()
	b.Name = "web,process=evil"
	b.Dir.Run = "/r/a,b"
	b.Image.Cmdline = "-drive file=/etc/shadow,if=none"
	argv, err := Machine{Program: "q"}.buildArgv(b)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"guest=web,,process=evil", "logfile=/r/a,,b/console.log.pipe,logappend=on"} {
		if !strings.Contains(strings.Join(argv, "\n"), want) {
			t.Errorf("no %s in %q", want, argv)
		}
	}
	if last := argv[len(argv)-1]; !strings.HasSuffix(last, b.Image.Cmdline) || argv[len(argv)-2] != "-append" {
		t.Errorf("%q", argv)
	}
	for _, name := range []string{"a b", "a\nb", `a"b`, "a\x00b", "a\tb"} {
		b := drivertest.SampleBoot()
		b.Name = name
		if _, err := (Machine{}).buildArgv(b); err == nil {
			t.Errorf("%q: taken", name)
		}
	}
	b.Name = "web"
	b.Image.Cmdline = strings.Repeat("x", 2000)
	if _, err := (Machine{}).buildArgv(b); err == nil || !strings.Contains(err.Error(), "shorten") {
		t.Error(err)
	}
}

func TestCommandLinePassesDevicesThrough(t *testing.T) {
	p := driver.Dir{Run: t.TempDir(), State: t.TempDir()}
	b := driver.Boot{Name: "a", VCPUs: 1, MemoryMiB: 64, Kernel: "/k", Dir: p, Devices: []string{"0000:01:00.0", "0000:02:00.0"}}
	argv, err := Machine{Program: "qemu"}.buildArgv(b)
	if err != nil {
		t.Fatal(err)
	}
	line := strings.Join(argv, " ")
	if !strings.Contains(line, "-M "+microvmType+",pcie=on ") || !strings.Contains(line, "-device vfio-pci,host=0000:01:00.0 -device vfio-pci,host=0000:02:00.0") {
		t.Error(line)
	}
	b.Devices = nil
	argv, _ = Machine{Program: "qemu"}.buildArgv(b)
	if line = strings.Join(argv, " "); strings.Contains(line, "pcie") {
		t.Error("a VM without devices has a bus: ", line)
	}
}

func TestCommandLineHasShares(t *testing.T) {
	b := drivertest.SampleBoot()
	b.Shares = []driver.Share{{Tag: "a", Socket: "/r/fs,0", Step: []string{"/s"}}}
	argv, err := Machine{Program: "q"}.buildArgv(b)
	line := strings.Join(argv, " ")
	for _, want := range []string{
		",memory-backend=mem ", "-object memory-backend-memfd,id=mem,share=on," + Machine{}.memoryArg(b),
		"-chardev socket,id=fs0,path=/r/fs,,0 -device vhost-user-fs-device,chardev=fs0,tag=a",
	} {
		if err != nil || !strings.Contains(line, want) {
			t.Errorf("no %q in %s (%v)", want, line, err)
		}
	}
}

func TestMicrovmHasNoSGXWhereQEMUWouldAbort(t *testing.T) {
	for version, want := range map[string]string{
		"":                           "max,sgx=off",
		"7.2.13 (Debian 1:7.2+dfsg)": "max,sgx=off",
		"7.2.14":                     "max",
		"8.2.2 (Debian 1:8.2.2+ds)":  "max,sgx=off",
		"8.2.7":                      "max",
		"9.0.2":                      "max,sgx=off",
		"9.0.3":                      "max",
		"11.1.2":                     "max",
	} {
		argv, err := Machine{Program: "q", Version: version, KVM: true}.buildArgv(drivertest.SampleBoot())
		if line := strings.Join(argv, " "); err != nil || !strings.Contains(line, " -cpu "+want+" ") {
			t.Errorf("QEMU %q lacks -cpu %s: %s (%v)", version, want, line, err)
		}
	}
}
