# Convert between headers and structs without an intermediate dict. See `_pure/layout.py`.

cdef extern from "Python.h":
    ctypedef struct PyTypeObject:
        pass
    ctypedef struct PyMemberDef:
        int type
        Py_ssize_t offset
    ctypedef struct PyMemberDescrObject:
        PyMemberDef *d_member
    PyTypeObject PyMemberDescr_Type
    bint PyObject_TypeCheck(object value, PyTypeObject *type)

cdef extern from "structmember.h":
    int T_OBJECT_EX

cdef enum:
    MAX_FIELDS = 40
    MAX_CHOICES = 16

cdef struct FieldSpec:
    const uint8_t *name
    Py_ssize_t name_size
    Py_ssize_t offset  # offset of the struct slot; -1 for the version, which has no slot
    Py_ssize_t rank  # position among the struct's attributes
    int form
    uint64_t minimum
    uint64_t maximum
    Py_ssize_t choices
    const uint8_t *choice[MAX_CHOICES]
    Py_ssize_t choice_size[MAX_CHOICES]

cdef enum:
    WORD = 0
    MSG_ID = 1
    TRACE_ID = 2
    GID = 3
    NAME = 4
    KEY = 5
    PRINTABLE = 6
    CHOICE = 7
    OCTETS = 8
    NUMBER = 9
    FLAG = 10


cdef class _Rule:
    """A `KindRule` with its required fields as a bit mask."""

    cdef uint64_t needs
    cdef uint64_t longest
    cdef uint64_t longest_now
    cdef bytes target
    cdef bytes salt


cdef class Layout:
    """Converts between headers and instances of the struct `cls`, validating in both directions."""

    cdef object reference
    cdef object cls
    cdef Py_ssize_t count
    cdef FieldSpec specs[MAX_FIELDS]
    cdef Py_ssize_t extra
    cdef int kind_at, to_at, salt_at, when_at, ts_at, expires_at
    cdef dict rules
    cdef _Rule other_rule
    cdef list keep_alive  # the objects that `specs` points into

    def __init__(self, cls, version, fields, always, kinds, other_kind):
        """Create a layout for `cls`.

        `cls` must have one attribute per item of `fields`, in order, followed by `extra` for unknown fields; otherwise
        `TypeError` is raised. Absent fields are None. `always` names the fields that every kind requires.
        """
        cdef Py_ssize_t at
        cdef list ordered
        self.reference = _pure.Layout(cls, version, fields, always, kinds, other_kind)
        if len(fields) >= MAX_FIELDS:
            raise TypeError(f"a compiled layout must have fewer than {MAX_FIELDS} fields")
        self.cls = cls
        self.extra = _offset_of(cls, "extra")
        self.keep_alive = []
        version_field = _pure.Field("v", "", _pure.Form.NUMBER, "", minimum=version, maximum=version)
        ordered = sorted([version_field, *fields], key=lambda field: (len(field.name.encode()), field.name.encode()))
        names = [field.name for field in ordered]
        self.count = len(ordered)
        for at in range(self.count):
            _load_spec(self, ordered, at)
        [self.kind_at, self.to_at, self.salt_at, self.when_at, self.ts_at, self.expires_at] = [
            names.index(name) for name in ("kind", "to", "fromSalt", "when", "ts", "expiresAt")
        ]
        bits = {name: 1 << number for number, name in enumerate(names)}
        self.rules = {str(kind): _rule_of(rule, always, bits) for kind, rule in kinds.items()}
        self.other_rule = _rule_of(other_kind, always, bits)

    def read(self, bytes header not None):
        """Decode and validate a header.

        Raises `MalformedEnvelope` if the encoding is not canonical or a field is missing, of the wrong type or out of
        range. Raises `UnsupportedVersion` for a newer major version.
        """
        cdef Item items[MAX_FIELDS]
        cdef uint64_t present = 0
        if _scan(self, <const uint8_t *> PyBytes_AS_STRING(header), PyBytes_GET_SIZE(header), items, &present):
            if _follows_rule(self, items, present):
                return _build(self, items, present)
        return self.reference.read(header)

    def write(self, record):
        """Encode `record` as a canonical header. Raises `MalformedEnvelope` naming the invalid field."""
        cdef Item items[MAX_FIELDS]
        cdef uint64_t present = 0
        cdef Py_ssize_t at
        if type(record) is self.cls and _is_empty(_slot(record, self.extra)):
            for at in range(self.count):
                if not _load_item(&self.specs[at], record, &items[at], at, &present):
                    break
            else:
                if _follows_rule(self, items, present):
                    header = _header_of(self, items, present)
                    if header is not None:
                        return header
        return self.reference.write(record)


cdef int _load_spec(Layout self, list fields, Py_ssize_t at) except -1:
    cdef object field = fields[at]
    cdef bytes name = field.name.encode()
    cdef FieldSpec *spec = &self.specs[at]
    cdef Py_ssize_t choice
    cdef list choices = [word.encode() for word in field.choices]
    if len(choices) > MAX_CHOICES or len(name) > MAX_KEY:
        raise TypeError(f"field {field.name}: too many choices, or the name is too long")
    self.keep_alive.append((name, choices))
    spec.name = <const uint8_t *> PyBytes_AS_STRING(name)
    spec.name_size = len(name)
    if field.attribute:
        spec.offset = _offset_of(self.cls, field.attribute)
        spec.rank = self.cls.__struct_fields__.index(field.attribute)
    else:
        spec.offset = spec.rank = -1
    spec.form = field.form
    spec.minimum = field.minimum
    spec.maximum = field.maximum
    spec.choices = len(choices)
    for choice in range(spec.choices):
        _load_choice(spec, choices, choice)
    return 0


cdef int _load_choice(FieldSpec *spec, list choices, Py_ssize_t at) except -1:
    cdef bytes word = choices[at]
    spec.choice[at] = <const uint8_t *> PyBytes_AS_STRING(word)
    spec.choice_size[at] = PyBytes_GET_SIZE(word)
    return 0


cdef Py_ssize_t _offset_of(object cls, str name) except -1:
    slot = getattr(cls, name, None)
    if not PyObject_TypeCheck(slot, &PyMemberDescr_Type):
        raise TypeError(f"{cls.__name__}.{name} is not a slot")
    if (<PyMemberDescrObject *> slot).d_member.type != T_OBJECT_EX:
        raise TypeError(f"{cls.__name__}.{name} is not a slot for objects")
    return (<PyMemberDescrObject *> slot).d_member.offset


cdef inline PyObject *_slot(object instance, Py_ssize_t offset) noexcept:
    """Return a borrowed reference to the value in a slot, or NULL if the slot is empty."""
    return (<PyObject **> (<char *> <PyObject *> instance + offset))[0]


cdef _Rule _rule_of(object rule, object always, dict bits):
    instance = _Rule()
    instance.needs = sum({bits[name] for name in ("v", *always, *rule.needs)})
    instance.longest, instance.longest_now = rule.longest_ms, rule.longest_now_ms
    instance.target, instance.salt = rule.target.encode(), rule.salt
    return instance


# Reading. These functions return False to fall back to `_pure`.

cdef bint _scan(Layout self, const uint8_t *data, Py_ssize_t size, Item *items, uint64_t *present) noexcept:
    """Read and validate each field of a header. Fields and specs have the same order, so one pass matches them."""
    cdef Item key
    cdef Py_ssize_t at = 0, index = 0
    cdef uint64_t left
    if size > MAX_HEADER or not _scan_item(data, size, &at, &key) or key.major != MAP:
        return False
    left = key.number
    while left > 0:
        left -= 1
        if not _scan_item(data, size, &at, &key) or key.major != TEXT or key.number > MAX_KEY:
            return False
        while index < self.count and not _equals(
            key.data, <Py_ssize_t> key.number, <const char *> self.specs[index].name, self.specs[index].name_size
        ):
            index += 1
        if index == self.count or not _scan_item(data, size, &at, &items[index]):
            return False
        if not _is_valid(&self.specs[index], &items[index]):
            return False
        present[0] |= <uint64_t> 1 << index
        index += 1
    return at == size


cdef bint _is_valid(const FieldSpec *spec, const Item *item) noexcept nogil:
    cdef Py_ssize_t size = <Py_ssize_t> item.number, at
    if spec.form == FLAG:
        return item.major == BOOL
    if spec.form == NUMBER:
        return item.major == UINT and spec.minimum <= item.number <= spec.maximum
    if spec.form == OCTETS:
        return item.major == BYTES and spec.minimum <= item.number <= spec.maximum
    if item.major != TEXT:
        return False
    if spec.form == WORD:
        return _is_word(item.data, size)
    if spec.form == MSG_ID:
        return _is_uuid(item.data, size, 55)
    if spec.form == GID:
        return _is_uuid(item.data, size, 56)
    if spec.form == TRACE_ID:
        return size == 32 and _is_hex(item.data, size)
    if spec.form == NAME:
        return _is_name(item.data, size)
    if spec.form == KEY:
        return _is_key(item.data, size)
    if spec.form == CHOICE:
        for at in range(spec.choices):
            if _equals(item.data, size, <const char *> spec.choice[at], spec.choice_size[at]):
                return True
        return False
    if spec.form == PRINTABLE and spec.minimum <= item.number <= spec.maximum:
        for at in range(size):
            if item.data[at] < 32 or item.data[at] > 126:
                return False
        return True
    return False


cdef bint _follows_rule(Layout self, const Item *items, uint64_t present) except -1:
    """Check the required fields, salt, destination and lifetime against the rule for the message's kind."""
    cdef const Item *to = &items[self.to_at]
    cdef const Item *salt = &items[self.salt_at]
    cdef _Rule rule
    cdef Py_ssize_t dot
    cdef uint64_t since, until
    if (present & self.other_rule.needs) != self.other_rule.needs:
        return False
    rule = self.rules.get(_text(items[self.kind_at].data, <Py_ssize_t> items[self.kind_at].number), self.other_rule)
    if (present & rule.needs) != rule.needs:
        return False
    if PyBytes_GET_SIZE(rule.salt) and not _equals_bytes(salt.data, <Py_ssize_t> salt.number, rule.salt):
        return False
    if PyBytes_GET_SIZE(rule.target):
        dot = _dot(to.data, <Py_ssize_t> to.number)
        if dot >= 0:
            if not _equals_bytes(to.data, dot, rule.target):
                return False
        elif _is_uuid(to.data, <Py_ssize_t> to.number, 56):
            if not _equals_bytes(<const uint8_t *> <const char *> b"inbox", 5, rule.target):
                return False
        elif not _equals_bytes(<const uint8_t *> <const char *> b"host", 4, rule.target):
            return False
    since, until = items[self.ts_at].number, items[self.expires_at].number
    if until < since:
        return False
    if present & <uint64_t> 1 << self.when_at and _equals(
        items[self.when_at].data, <Py_ssize_t> items[self.when_at].number, b"now", 3
    ):
        return until - since <= rule.longest_now
    return until - since <= rule.longest


cdef inline bint _equals_bytes(const uint8_t *data, Py_ssize_t size, bytes word) noexcept:
    return _equals(data, size, PyBytes_AS_STRING(word), PyBytes_GET_SIZE(word))


cdef object _build(Layout self, const Item *items, uint64_t present):
    cdef PyObject *values[MAX_FIELDS]
    cdef list keep_alive = []  # borrowed by `values`
    cdef Py_ssize_t at
    cdef dict extra = {}
    for at in range(self.count):
        if self.specs[at].offset >= 0:
            values[self.specs[at].rank] = <PyObject *> None
            if present & <uint64_t> 1 << at:
                _put_item(&values[self.specs[at].rank], &self.specs[at], &items[at], keep_alive)
    values[self.count - 1] = <PyObject *> extra
    return PyObject_Vectorcall(self.cls, values, self.count, NULL)


cdef int _put_item(PyObject **slot, const FieldSpec *spec, const Item *item, list keep_alive) except -1:
    cdef object value
    cdef Py_ssize_t size = <Py_ssize_t> item.number
    if spec.form == NUMBER:
        value = item.number
    elif spec.form == FLAG:
        value = item.number == 1
    elif spec.form == OCTETS:
        value = PyBytes_FromStringAndSize(<const char *> item.data, size)
    elif spec.form == MSG_ID or spec.form == TRACE_ID or spec.form == PRINTABLE:
        value = _ascii(item.data, size)
    else:
        value = _text(item.data, size)
    keep_alive.append(value)
    slot[0] = <PyObject *> value
    return 0


# Writing.

cdef bint _load_item(const FieldSpec *spec, object record, Item *item, Py_ssize_t at, uint64_t *present) except -1:
    """Point `item` at the record's value for this field. Return False if the value is invalid."""
    cdef PyObject *value
    if spec.offset < 0:
        item.data, item.major, item.number = NULL, UINT, spec.maximum
        present[0] |= <uint64_t> 1 << at
        return True
    value = _slot(record, spec.offset)
    if value == <PyObject *> None:
        return True
    if value == NULL or not _item_of(<object> value, item):
        return False
    present[0] |= <uint64_t> 1 << at
    return _is_valid(spec, item)


cdef bint _is_empty(PyObject *extra) except -1:
    return extra != NULL and not <object> extra


cdef object _header_of(Layout self, const Item *items, uint64_t present):
    """Encode the header, or return None if it is too large."""
    cdef Py_ssize_t at, count = 0, size = 0
    cdef uint8_t *out
    for at in range(self.count):
        if present & <uint64_t> 1 << at:
            count += 1
            size += 1 + self.specs[at].name_size + _item_size(&items[at])
    size += _head_size(count)
    if size > MAX_HEADER:
        return None
    header = PyBytes_FromStringAndSize(NULL, size)
    out = _write_head(<uint8_t *> PyBytes_AS_STRING(header), MAP, <uint64_t> count)
    for at in range(self.count):
        if present & <uint64_t> 1 << at:
            out[0] = <uint8_t> (TEXT << 5 | self.specs[at].name_size)
            memcpy(out + 1, self.specs[at].name, self.specs[at].name_size)
            out = _write_item(out + 1 + self.specs[at].name_size, &items[at])
    return header
