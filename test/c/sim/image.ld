/* All static variables of one image together, so that a process can begin with fresh ones. */
SECTIONS
{
	simdata : {
		sim_data_start = .;
		*(.data .data.* .bss .bss.* COMMON)
		sim_data_end = .;
	}
}
