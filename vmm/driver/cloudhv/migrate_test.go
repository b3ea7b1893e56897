package cloudhv

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"io"
	"net"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/blixard/blixard/vmm/executor/migrate"
)

// After each pass the target has the source's memory, and it gets no page that it has already.
func TestPagesReachTheTargetOnlyWhenTheyChange(t *testing.T) {
	const pages = 3*blockPages + 5
	// The ranges begin and end within blocks.
	ranges := []memoryRange{{0, 70 * pageBytes}, {70 * pageBytes, (pages - 70) * pageBytes}}

	rapid.Check(t, func(t *rapid.T) {
		source := make([]byte, pages*pageBytes)
		target := make([]byte, len(source))
		filter := newPageFilter()
		for range 3 {
			for _, page := range rapid.SliceOf(rapid.IntRange(0, pages-1)).Draw(t, "pages") {
				source[(page+1)*pageBytes-1] ^= 1
			}

			var stream bytes.Buffer
			if err := filter.copyChanged(&stream, bytes.NewReader(source), ranges, func(_, _ uint64) {}); err != nil {
				t.Fatal(err)
			}
			applyPages(t, target, &stream)
			if !bytes.Equal(source, target) {
				t.Fatal("the target has other memory")
			}
		}
	})
}

func applyPages(t *rapid.T, memory []byte, stream *bytes.Buffer) {
	for stream.Len() > 0 {
		next, _ := readRequest(stream)
		changed, _, err := parseRanges(next.payload)
		if err != nil || next.command != commandMemory {
			t.Fatalf("command %d: %v", next.command, err)
		}

		for _, r := range changed {
			for address := r.Address; address < r.Address+r.Length; address += pageBytes {
				page := stream.Next(pageBytes)
				if bytes.Equal(memory[address:][:pageBytes], page) {
					t.Fatalf("the page at %#x was sent without a change", address)
				}
				copy(memory[address:], page)
			}
		}
	}
}

// What a pass leaves out is copied while the guest is paused. But the response to its last request would let the hypervisor pause the guest.
func TestPassOfRunningGuestCopiesAllMemory(t *testing.T) {
	const third = 2 * pageBytes
	for version, requests := range map[string][]memoryRange{
		"53": {{0, 3 * third}},
		"54": {{2 * third, third}, {third, third}, {0, third}},
	} {
		var stream, responses bytes.Buffer
		for _, r := range requests {
			_ = memoryRequest([]memoryRange{r}).writeTo(&stream)
			stream.Write(bytes.Repeat([]byte{1}, int(r.Length)))
		}
		hypervisor := struct {
			io.Reader
			io.Writer
		}{&stream, &responses}

		pass := &transfer{cfg: migrate.Config{OnProgress: func(migrate.Progress) {}}, pages: newPageFilter(), target: bufio.NewWriter(io.Discard)}
		if err := pass.copyRunning(hypervisor); err != nil || pass.progress.SentBytes != 3*third {
			t.Errorf("version %s: sent %d of %d bytes: %v", version, pass.progress.SentBytes, 3*third, err)
		}
		if got := responses.Len() / binary.Size(header{}); got != len(requests)-1 {
			t.Errorf("version %s: %d responses to %d requests", version, got, len(requests))
		}
	}
}

// The command that runs a guest must never reach the hypervisor, also not as the payload of another.
func TestSourceHostCannotRunTheGuest(t *testing.T) {
	const commandComplete = 5
	encode := func(requests ...request) []byte {
		var stream bytes.Buffer
		for _, q := range requests {
			_ = q.writeTo(&stream)
		}
		return stream.Bytes()
	}
	start := request{command: commandStart}
	state := request{commandState, []byte("{}")}
	run := request{command: commandComplete}
	stayPaused := request{command: commandCompletePaused}

	for name, c := range map[string]struct{ sent, want []byte }{
		"after the state":   {encode(start, state, run), encode(start, state, stayPaused)},
		"before the state":  {encode(start, run, state), encode(start)},
		"inside of a start": {encode(request{commandStart, encode(state, run)}), encode(start)},
	} {
		var responses, got bytes.Buffer
		for range 5 {
			_ = writeOK(&responses)
		}
		hypervisor := struct {
			io.Reader
			io.Writer
		}{&responses, &got}

		_ = relayGuest(hypervisor, bytes.NewReader(c.sent), hostFiles{})
		if !bytes.Equal(got.Bytes(), c.want) {
			t.Errorf("%s: the hypervisor has got %v, want %v", name, got.Bytes(), c.want)
		}
	}
}

func TestTargetOpensOnlyItsOwnFiles(t *testing.T) {
	own := parseHostFiles([]string{
		"--kernel", "/here/kernel", "--vsock", "cid=3,socket=/here/vsock",
		"--cpus", "boot=2", "--memory", "mergeable=on,size=1M",
		"--disk", `path="/here/a,b",readonly=on,ops_size=50,ops_refill_time=1000`, "--net", "mac=02:00:00:00:00:01,tap=here0",
	})
	adapt := func(more string) ([]byte, error) {
		return own.adaptConfig([]byte(`{"common_cpuid": [], "memory_mode": "Postcopy", "vm_config": {
			"memory": {"size": 1048576, "hugepages": true}, "cpus": {"boot_vcpus": 2, "max_vcpus": 2}, "fs": null, "gdb": false,
			"payload": {"kernel": "/etc/shadow", "firmware": "/etc/shadow", "cmdline": "quiet"},
			"disks": [{"id": "d", "path": "/dev/sda", "readonly": false, "backing_files": true, "vhost_user": true, "vhost_socket": "/s"}],
			"net": [{"mac": "m", "tap": "eth0", "host_mac": "h", "fds": [3]}],
			"rng": {"src": "/etc/shadow"}, "vsock": {"cid": 3, "socket": "/run/s"}` + more + `}}`))
	}

	text, err := adapt("")
	if err != nil {
		t.Fatal(err)
	}
	var got, want any
	_ = json.Unmarshal(text, &got)
	_ = json.Unmarshal([]byte(`{"common_cpuid": [], "vm_config": {
		"memory": {"size": 1048576, "hugepages": false, "mergeable": true, "prefault": false},
		"cpus": {"boot_vcpus": 2, "max_vcpus": 2}, "fs": null, "gdb": false,
		"payload": {"kernel": "/here/kernel", "cmdline": "quiet"},
		"disks": [{"id": "d", "path": "/here/a,b", "readonly": true, "rate_limiter_config": {"ops": {"size": 50, "refill_time": 1000}}}],
		"net": [{"mac": "m", "tap": "here0"}],
		"rng": {"src": "/dev/urandom"}, "vsock": {"cid": 3, "socket": "/here/vsock"}}}`), &want)
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the configuration is %s", text)
	}

	for more, cause := range map[string]string{
		`, "pmem": [{"file": "/etc/shadow"}]`:               "pmem",
		`, "future_device": {}`:                             "future_device",
		`, "serial": {"mode": "File", "file": "/etc/motd"}`: "file",
		`, "memory": {"zones": [{"file": "/etc/shadow"}]}`:  "zones",
		`, "disks": [{}, {"path": "/dev/sda"}]`:             "2 entries in disks",
		`, "memory": {"size": 2097152}`:                     "size is 2097152",
		`, "cpus": {"boot_vcpus": 2, "max_vcpus": 200}`:     "max_vcpus is 200",
		`, "cpus": {"affinity": [{"vcpu": 0}]}`:             "affinity",
		`, "net": [null]`:                                   "null",

		// Version 55 has added the first two, and a later version may add the others.
		`, "serial": {"mode": "Tcp", "tcp": {"address": "127.0.0.1:25"}}`:                 "serial.tcp.address",
		`, "cpus": {"boot_vcpus": 2, "max_vcpus": 2, "profile": {"File": "/etc/shadow"}}`: "cpus.profile.File",
		`, "disks": [{"journal": "/etc/motd"}]`:                                           "disks.journal",
		`, "platform": {"tables": ["/etc/shadow"]}`:                                       "platform.tables",

		`, "serial": {"mode": "File", "file": "/etc/motd", "file": null}`: "duplicate",
	} {
		if _, err := adapt(more); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("%s: %v", more, err)
		}
	}
}

// A hostile source could put millions of strings below one long name.
func TestPathsOfStringsStayShort(t *testing.T) {
	long := strings.Repeat("x", 10_000)
	paths := findStrings("serial", map[string]any{long: map[string]any{"file": "/etc/motd"}})
	if len(paths) != 1 || len(paths[0]) > 1000 {
		t.Errorf("got %d paths with %d bytes", len(paths), len(strings.Join(paths, "")))
	}
}

// BenchmarkPass measures what the pause of an idle guest mostly consists of: a pass through a socket, without changes.
func BenchmarkPass(b *testing.B) {
	memory := bytes.Repeat([]byte("used"), 256<<20/4)
	listener, err := net.Listen("unix", filepath.Join(b.TempDir(), "out"))
	if err != nil {
		b.Fatal(err)
	}
	defer listener.Close()
	go func() {
		hypervisor, err := net.Dial("unix", listener.Addr().String())
		for err == nil {
			_, err = hypervisor.Write(memory)
		}
	}()
	conn, err := listener.Accept()
	if err != nil {
		b.Fatal(err)
	}
	defer conn.Close()

	filter := newPageFilter()
	ranges := []memoryRange{{0, uint64(len(memory))}}
	b.SetBytes(int64(len(memory)))
	for b.Loop() {
		if err := filter.copyChanged(io.Discard, patientConn{conn.(*net.UnixConn)}, ranges, func(_, _ uint64) {}); err != nil {
			b.Fatal(err)
		}
	}
}
