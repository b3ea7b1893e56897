package fakevmm

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"os"
	"strings"
	"time"
)

// This file has cloud-hypervisor's live migration. It shares no code with the driver, so that each checks the other.

// The commands of the protocol, and the statuses of its responses.
const (
	commandStart          = 1
	commandConfig         = 2
	commandState          = 3
	commandMemory         = 4
	commandComplete       = 5
	commandCompletePaused = 8

	statusOK    = 1
	statusError = 2
)

const refusalMigrating = "VM is currently migrating and can't be modified"

// The fake guest has memoryPages, whatever the size of its machine.
const (
	pageBytes   = 4096
	memoryPages = 300
	// requestBytes is the memory in one request. Since version 54, a pass has several, from the highest address down.
	requestBytes = 100 * pageBytes
)

// frame begins a request or a response.
type frame struct {
	Code   uint16
	_      [6]byte
	Length uint64
}

type memoryRange struct{ Address, Length uint64 }

type migrationConfig struct {
	Machine vmConfig `json:"vm_config"`
	Layout  int      `json:"memory_manager_data"`
}

// guestState has a checksum of the memory, with which the target notices a lost page.
type guestState struct {
	Ticks    int
	Checksum uint32
}

// touchMemory writes a page, and clears the one from a few ticks ago. As with the writes of a real device, no log has that.
func (f *fake) touchMemory() {
	page := func(tick int) []byte { return f.memory[tick*7%memoryPages*pageBytes:][:pageBytes] }
	binary.LittleEndian.PutUint64(page(f.ticks+3), uint64(f.ticks))
	clear(page(f.ticks))
}

// socketOf returns the path in the URL of a request for a migration.
func (f *fake) socketOf(body []byte) string {
	var request map[string]string
	_ = json.Unmarshal(body, &request) // already validated
	url := request["destination_url"] + request["receiver_url"]
	path, ok := strings.CutPrefix(url, "unix:")
	if !ok {
		f.failViolation("%s is not unix:", url)
	}
	return path
}

// beginSend starts a migration in the background. The result is an error message, or "". The caller holds the lock.
func (f *fake) beginSend(body []byte) string {
	if !f.created {
		return "VM is not running"
	}

	socket := f.socketOf(body)
	f.stateBeforeSend = f.state
	wasRunning := f.state == stateRunning
	go func() {
		if err := f.send(socket, wasRunning); err == nil {
			os.Exit(0)
		}

		time.Sleep(20 * time.Millisecond) // the refusals outlast the connection
		f.mu.Lock()
		defer f.mu.Unlock()
		f.state = f.stateBeforeSend // which resumes a guest that send has paused
		f.stateBeforeSend = ""
	}()
	return ""
}

func (f *fake) send(socket string, wasRunning bool) error {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return err
	}
	defer conn.Close()

	f.mu.Lock()
	config, _ := json.Marshal(migrationConfig{Machine: f.machine.cloudConfig(), Layout: memoryPages})
	memory := f.memory // a copy
	f.mu.Unlock()

	if err := ask(conn, commandStart, nil, nil); err != nil {
		return err
	}
	if err := ask(conn, commandConfig, config, nil); err != nil {
		return err
	}
	time.Sleep(100 * time.Millisecond) // a running guest changes some pages meanwhile
	for address := len(memory) - requestBytes; address >= 0; address -= requestBytes {
		table, _ := binary.Append(nil, binary.LittleEndian, memoryRange{uint64(address), requestBytes})
		if err := ask(conn, commandMemory, table, memory[address:][:requestBytes]); err != nil {
			return err
		}
	}

	f.mu.Lock()
	f.state = statePaused
	state, _ := json.Marshal(guestState{Ticks: f.ticks, Checksum: crc32.ChecksumIEEE(f.memory[:])})
	f.mu.Unlock()
	if err := ask(conn, commandState, state, nil); err != nil {
		return err
	}

	if wasRunning {
		return ask(conn, commandComplete, nil, nil)
	}
	return ask(conn, commandCompletePaused, nil, nil)
}

// ask sends a request, and waits for its response.
func ask(conn net.Conn, command uint16, payload, content []byte) error {
	request, _ := binary.Append(nil, binary.LittleEndian, frame{Code: command, Length: uint64(len(payload))})
	if _, err := conn.Write(append(append(request, payload...), content...)); err != nil {
		return err
	}

	var response frame
	if err := binary.Read(conn, binary.LittleEndian, &response); err != nil {
		return err
	}
	if response.Code != statusOK {
		return errors.New("the receiver has reported an error")
	}
	return nil
}

// receive loads a guest. The result is an error message, or "". The caller holds the lock, so the API is blocked meanwhile.
func (f *fake) receive(body []byte) string {
	if f.created {
		return "Can't receive a migration when a VM is already created"
	}
	listener, err := net.Listen("unix", f.socketOf(body))
	if err != nil {
		return err.Error()
	}
	defer listener.Close()
	conn, err := listener.Accept()
	if err != nil {
		return err.Error()
	}
	defer conn.Close()

	var vm machine
	for {
		var request frame
		if err := binary.Read(conn, binary.LittleEndian, &request); err != nil {
			return err.Error()
		}
		if err := f.receiveRequest(conn, request, &vm); err != nil {
			fmt.Fprintln(os.Stderr, "Migration aborted:", err)
			_ = binary.Write(conn, binary.LittleEndian, frame{Code: statusError})
			return "Migration was aborted"
		}

		err := binary.Write(conn, binary.LittleEndian, frame{Code: statusOK})
		if err != nil {
			return err.Error()
		}
		if request.Code == commandComplete || request.Code == commandCompletePaused {
			return ""
		}
	}
}

func (f *fake) receiveRequest(conn net.Conn, request frame, vm *machine) error {
	payload := make([]byte, request.Length)
	if _, err := io.ReadFull(conn, payload); err != nil {
		return err
	}

	switch request.Code {
	case commandConfig:
		var config migrationConfig
		err := json.Unmarshal(payload, &config)
		if err == nil {
			*vm, err = config.Machine.machine()
		}
		return err
	case commandMemory:
		return f.receiveMemory(conn, payload)
	case commandState:
		return f.receiveState(payload, *vm)
	case commandComplete:
		f.state = stateRunning
	}
	return nil
}

func (f *fake) receiveMemory(conn net.Conn, table []byte) error {
	ranges := make([]memoryRange, len(table)/binary.Size(memoryRange{}))
	if _, err := binary.Decode(table, binary.LittleEndian, ranges); err != nil {
		return err
	}
	for _, r := range ranges {
		if _, err := io.ReadFull(conn, f.memory[r.Address:][:r.Length]); err != nil {
			return err
		}
	}
	return nil
}

func (f *fake) receiveState(payload []byte, vm machine) error {
	var state guestState
	if err := json.Unmarshal(payload, &state); err != nil {
		return err
	}
	if _, refuses := vm.faultParam("refuse"); refuses {
		return errors.New("the processors differ")
	}
	if state.Checksum != crc32.ChecksumIEEE(f.memory[:]) {
		f.failViolation("memory was lost")
	}

	if err := f.createMachine(vm); err != nil {
		return err
	}
	for _, drive := range f.drives { // for the format
		if _, err := drive.ReadAt(make([]byte, 512), 0); err != nil {
			return err
		}
	}

	f.state = statePaused
	f.ticks = state.Ticks
	f.started <- state.Ticks
	return nil
}
