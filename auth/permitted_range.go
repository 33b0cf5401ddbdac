package auth

// Around returns the largest key range that contains key and that the caller may read. If the
// caller may not read key, it returns the largest such range that the caller may write. If the
// caller may do neither, the range contains only key. A nil end means no upper bound.
func (c *Caller) Around(key []byte) (start, end []byte) {
	if c.Root() == nil {
		return nil, nil
	}
	if p := c.rules.permissionsOf(c.name); p != nil {
		for _, granted := range []ranges{p.read, p.write} {
			if in, ok := granted.around(key); ok {
				return in.start, in.end
			}
		}
	}
	in := intervalOf(key, nil)
	return in.start, in.end
}
