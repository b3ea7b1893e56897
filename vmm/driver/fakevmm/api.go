package fakevmm

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"
)

const refusalNotCreated = "The VM is not created"

// handleRequest serves the APIs of both hypervisors. The paths of cloud-hypervisor begin with /api/v1.
func (f *fake) handleRequest(w http.ResponseWriter, r *http.Request) {
	name := r.Method + " " + r.URL.Path
	body, _ := io.ReadAll(r.Body) // an incomplete body fails the check
	f.checkRequest(name, body)
	if _, mute := f.faultParam("mute"); mute {
		select {}
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	isQuery := name == "GET /api/v1/vm.info" || name == "GET /api/v1/vmm.ping"
	if f.stateBeforeSend != "" && !isQuery {
		f.respond(w, refusalMigrating)
		return
	}

	switch name {
	case "GET /api/v1/vmm.ping":
		writeJSON(w, map[string]string{"version": "53.0.0"})
	case "GET /":
		writeJSON(w, map[string]string{"app_name": "Firecracker", "id": "vm", "state": f.state, "vmm_version": firecrackerVersion})
	case "GET /api/v1/vm.info":
		f.serveInfo(w)
	case "GET /balloon/statistics":
		f.serveBalloonStatistics(w)
	case "GET /api/v1/vm.counters":
		writeJSON(w, f.counters())
	case "PUT /actions", "PUT /api/v1/vm.power-button":
		f.serveButton(w)
	default:
		f.respond(w, f.change(name, body))
	}

	// Like Firecracker, the fake sends its last answer before it begins to shut down.
	if code := f.pendingExit; code != nil {
		const shutdownTime = 20 * time.Millisecond
		_ = http.NewResponseController(w).Flush() // fails only if the client has left
		time.AfterFunc(shutdownTime, func() { os.Exit(*code) })
	}
}

// checkRequest reports a violation unless calls.yaml allows a request.
func (f *fake) checkRequest(name string, body []byte) {
	call, known := f.calls[name]
	if !known {
		f.failViolation("%s: %v", name, errUnknown)
	}
	if err := call.checkBody(body); err != nil {
		f.failViolation("%s: %v", name, err)
	}
}

// change carries out a request whose response has no body. The result is an error message, or "".
func (f *fake) change(name string, body []byte) (refusal string) {
	switch name {
	case "PATCH /balloon", "PUT /api/v1/vm.resize":
		return f.resizeBalloon(body)

	case "PATCH /vm":
		if strings.Contains(string(body), statePaused) {
			return f.changeState(stateRunning, statePaused)
		}
		return f.changeState(statePaused, stateRunning)
	case "PUT /api/v1/vm.pause":
		return f.changeState(stateRunning, statePaused)
	case "PUT /api/v1/vm.resume":
		return f.changeState(statePaused, stateRunning)

	case "PUT /snapshot/create", "PUT /api/v1/vm.snapshot":
		return f.saveSnapshot(body)
	case "PUT /api/v1/vm.restore":
		return f.loadSnapshot(body)
	case "PUT /snapshot/load":
		refusal := f.loadSnapshot(body)
		if refusal != "" && f.state == stateNotStarted {
			f.exitSoon(1) // a failed load leaves Firecracker in an undefined state
		}
		return refusal

	case "PUT /api/v1/vm.send-migration":
		return f.beginSend(body)
	case "PUT /api/v1/vm.receive-migration":
		return f.receive(body)

	case "PUT /api/v1/vmm.shutdown":
		f.exitSoon(0)
	}
	return ""
}

// respond reports success if refusal is empty, and otherwise an error in the vendor's format.
func (f *fake) respond(w http.ResponseWriter, refusal string) {
	switch {
	case refusal == "":
		w.WriteHeader(http.StatusNoContent)
	case f.vendor == Firecracker:
		// With its length, the answer is complete once it is flushed.
		body, _ := json.Marshal(map[string]string{"fault_message": refusal}) // strings always encode
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
		w.WriteHeader(http.StatusBadRequest)
		_, _ = w.Write(body) // fails only if the client has left
	case refusal == refusalNotCreated:
		w.WriteHeader(http.StatusNotFound)
		writeJSON(w, []string{"Error from API", refusal})
	default:
		w.WriteHeader(http.StatusInternalServerError)
		writeJSON(w, []string{"Error from API", refusal})
	}
}

func writeJSON(w http.ResponseWriter, body any) {
	_ = json.NewEncoder(w).Encode(body) // fails only if the client has left
}

func (f *fake) serveInfo(w http.ResponseWriter) {
	if !f.created {
		f.respond(w, refusalNotCreated)
		return
	}

	guestMiB := f.machine.MemoryMiB - f.machine.TakenMiB
	writeJSON(w, map[string]any{
		"config":             f.machine.cloudConfig(),
		"state":              cmp.Or(f.stateBeforeSend, f.state),
		"memory_actual_size": guestMiB << 20,
	})
}

func (f *fake) serveBalloonStatistics(w http.ResponseWriter) {
	if !f.machine.Statistics {
		f.respond(w, "Statistics for the balloon device are not enabled.")
		return
	}

	const pagesPerMiB = 256
	mib := f.machine.TakenMiB
	pages := mib * pagesPerMiB
	writeJSON(w, map[string]int{"target_pages": pages, "actual_pages": pages, "target_mib": mib, "actual_mib": mib})
}

// counters returns the counters of each device. The guest writes one block per tick.
func (f *fake) counters() map[string]map[string]uint64 {
	const blockBytes = 512
	devices := map[string]map[string]uint64{"_net0": {"tx_bytes": 1}}
	for i := range f.machine.Drives {
		devices[fmt.Sprintf("_disk%d", i)] = map[string]uint64{
			"read_bytes":        blockBytes,
			"write_bytes":       blockBytes * uint64(f.ticks),
			"read_ops":          1,
			"write_ops":         uint64(f.ticks),
			"write_latency_min": math.MaxUint64, // some releases report this before the first write
		}
	}
	return devices
}

func (f *fake) serveButton(w http.ResponseWriter) {
	// The answer goes first, because the fake guest ends this process at once.
	w.WriteHeader(http.StatusNoContent)
	_ = http.NewResponseController(w).Flush() // fails only if the client has left

	select {
	case f.button <- struct{}{}:
	default: // a press is pending, or the guest has not booted
	}
}

// exitSoon exits after the current response has been sent.
func (f *fake) exitSoon(code int) {
	f.pendingExit = &code
}

// resizeBalloon resizes the balloon at once, unless fake.greedy=1 is set. The result is an error
// message, or "".
func (f *fake) resizeBalloon(body []byte) string {
	var request struct { // each vendor has one of the fields
		MiB   int `json:"amount_mib"`
		Bytes int `json:"desired_balloon"`
	}
	_ = json.Unmarshal(body, &request) // already validated
	mib := request.MiB + request.Bytes>>20

	if !f.machine.Balloon {
		return "There is no balloon device"
	}
	if mib >= f.machine.MemoryMiB {
		return "The balloon is larger than the guest"
	}

	if _, greedy := f.machine.faultParam("greedy"); !greedy {
		f.machine.TakenMiB = mib
	}
	return ""
}

// changeState pauses or resumes a guest that must be in the state from. The result is an error message, or "".
func (f *fake) changeState(from, to string) string {
	if f.state != from {
		return fmt.Sprintf("InvalidStateTransition(%s, %s)", f.state, to)
	}
	f.state = to
	return ""
}
