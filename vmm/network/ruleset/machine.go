package ruleset

import "golang.org/x/sys/unix"

// machine executes the expressions of one rule.
type machine struct {
	*walk
	table     *Table
	registers value
}

// registerBytes is the size of the verdict's register and the four others.
const registerBytes = 5 * unix.NFT_REG_SIZE

// register returns the cells from a register on. The same memory has numbers in units of 16 bytes and of 4 bytes.
func (m machine) register(number uint32) value {
	offset := number * unix.NFT_REG_SIZE
	if number >= unix.NFT_REG32_00 {
		offset = unix.NFT_REG_SIZE + (number-unix.NFT_REG32_00)*unix.NFT_REG32_SIZE
	}
	return m.registers[min(offset, registerBytes):]
}

// store writes a value with its padding. An empty value is unknown, and so is its size.
func (m machine) store(register uint32, v value) {
	if len(v) == 0 {
		v = repeated(unknown, unix.NFT_REG_SIZE)
	}
	for len(v)%unix.NFT_REG32_SIZE != 0 {
		v = append(v, 0)
	}
	copy(m.register(register), v)
}

// decide returns the fate after an expression that ends its rule.
func (m machine) decide(e expression) (fate Fate, isFinal bool) {
	switch e.name {
	case "reject":
		return Dropped, true
	case "queue", "synproxy":
		return Passes | Dropped, true
	case "target":
		return m.target(e.text(unix.NFTA_TARGET_NAME)), true
	case "immediate":
		if e.number(unix.NFTA_IMMEDIATE_DREG) == unix.NFT_REG_VERDICT {
			return m.follow(m.table, e.nested(unix.NFTA_IMMEDIATE_DATA).nested(unix.NFTA_DATA_VERDICT)), true
		}
	case "lookup":
		if e.has(unix.NFTA_LOOKUP_DREG) && e.number(unix.NFTA_LOOKUP_DREG) == unix.NFT_REG_VERDICT {
			return m.followMap(e), true
		}
	}
	return 0, false
}

// execute carries out any other expression, and returns whether the rule continues.
func (m machine) execute(e expression) truth {
	switch e.name {
	case "cmp":
		return compare(m.register(e.number(unix.NFTA_CMP_SREG)), e.number(unix.NFTA_CMP_OP), e.constant(unix.NFTA_CMP_DATA))
	case "range":
		field := m.register(e.number(unix.NFTA_RANGE_SREG))
		isInside := field.between(e.constant(unix.NFTA_RANGE_FROM_DATA), e.constant(unix.NFTA_RANGE_TO_DATA))
		return isInside.invertedIf(e.number(unix.NFTA_RANGE_OP) == unix.NFT_RANGE_NEQ)
	case "lookup":
		return m.lookup(e)
	case "match":
		return m.match(e)
	case "limit": // a single packet is below each limit
		return yes.invertedIf(e.number(unix.NFTA_LIMIT_FLAGS)&unix.NFT_LIMIT_F_INV != 0)

	case "counter", "log":
	case "immediate":
		m.store(e.number(unix.NFTA_IMMEDIATE_DREG), known(e.constant(unix.NFTA_IMMEDIATE_DATA)...))
	case "payload":
		header := m.header(e.number(unix.NFTA_PAYLOAD_BASE))
		field := header.part(int(e.number(unix.NFTA_PAYLOAD_OFFSET)), int(e.number(unix.NFTA_PAYLOAD_LEN)))
		m.store(e.number(unix.NFTA_PAYLOAD_DREG), field)
	case "ct":
		m.store(e.number(unix.NFTA_CT_DREG), m.conntrack(e))
	case "meta":
		m.executeMeta(e)
	case "bitwise": // a shift has no mask, so its result is unknown
		field := m.register(e.number(unix.NFTA_BITWISE_SREG))
		m.store(e.number(unix.NFTA_BITWISE_DREG), field.masked(e.constant(unix.NFTA_BITWISE_MASK), e.constant(unix.NFTA_BITWISE_XOR)))

	default: // the expression may be a condition, or write any register
		copy(m.registers, repeated(unknown, registerBytes))
		return maybe
	}
	return yes
}

func (m machine) executeMeta(e expression) {
	key := e.number(unix.NFTA_META_KEY)
	switch {
	case key == unix.NFT_META_MARK && e.has(unix.NFTA_META_SREG):
		m.mayBeMarked = true
	case key == unix.NFT_META_MARK && !m.mayBeMarked:
		m.store(e.number(unix.NFTA_META_DREG), native(0))
	default:
		m.store(e.number(unix.NFTA_META_DREG), m.meta(key))
	}
}

func compare(field value, operator uint32, constant []byte) truth {
	switch operator {
	case unix.NFT_CMP_EQ:
		return field.equals(constant)
	case unix.NFT_CMP_NEQ:
		return field.equals(constant).not()
	case unix.NFT_CMP_GTE:
		return field.atLeast(constant)
	case unix.NFT_CMP_LT:
		return field.atLeast(constant).not()
	case unix.NFT_CMP_LTE:
		return field.atMost(constant)
	case unix.NFT_CMP_GT:
		return field.atMost(constant).not()
	}
	return maybe
}
