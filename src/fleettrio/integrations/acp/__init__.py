"""The settings of an agent that speaks the Agent Client Protocol (ACP), and the particulars of known programs."""
