package abi

import "bytes"

// KernelHead is the number of bytes that IsKernel needs.
const KernelHead = 0x206

// IsKernel reports whether head is the beginning of a bzImage (vmlinuz) or an ELF file (vmlinux).
func IsKernel(head []byte) bool {
	isBzImage := len(head) >= KernelHead && string(head[0x202:KernelHead]) == "HdrS"
	return isBzImage || bytes.HasPrefix(head, []byte("\x7fELF"))
}
