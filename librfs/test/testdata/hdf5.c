/* Ranks write columns of datasets in test.h5, and read those of a neighbour: contiguous and chunked, independent and collective. */
#include <hdf5.h>
#include <stdio.h>

#define CHECK(ok) ((ok) ? 0 : (fprintf(stderr, "line %d: %s\n", __LINE__, #ok), MPI_Abort(MPI_COMM_WORLD, 1)))

enum { ROWS = 100, COLUMNS = 5876 };

static int cells[ROWS * COLUMNS];

static void move(hid_t set, int rank, int kind, int writes)
{
	hsize_t start[] = {0, (hsize_t)rank * COLUMNS}, count[] = {ROWS, COLUMNS};
	hid_t memory = H5Screate_simple(2, count, NULL), space = H5Dget_space(set), how = H5Pcreate(H5P_DATASET_XFER);
	H5Sselect_hyperslab(space, H5S_SELECT_SET, start, NULL, count, NULL);
	H5Pset_dxpl_mpio(how, kind & 1 ? H5FD_MPIO_COLLECTIVE : H5FD_MPIO_INDEPENDENT);
	for (int i = 0; i < ROWS * COLUMNS; i++)
		cells[i] = writes ? i * 64 + rank * 4 + kind : -1;
	CHECK((writes ? H5Dwrite(set, H5T_NATIVE_INT, memory, space, how, cells) : H5Dread(set, H5T_NATIVE_INT, memory, space, how, cells)) >= 0);
	for (int i = 0; i < ROWS * COLUMNS; i++)
		CHECK(cells[i] == i * 64 + rank * 4 + kind);
	CHECK(H5Dclose(set) >= 0);
}

int main(int argc, char **argv)
{
	const char *names[] = {"independent", "collective", "chunked independent", "chunked collective"};
	int rank, ranks;
	MPI_Init(&argc, &argv);
	MPI_Comm_rank(MPI_COMM_WORLD, &rank);
	MPI_Comm_size(MPI_COMM_WORLD, &ranks);
	hid_t access = H5Pcreate(H5P_FILE_ACCESS), chunked = H5Pcreate(H5P_DATASET_CREATE);
	hid_t space = H5Screate_simple(2, (hsize_t[]){ROWS, (hsize_t)ranks * COLUMNS}, NULL);
	H5Pset_fapl_mpio(access, MPI_COMM_WORLD, MPI_INFO_NULL);
	H5Pset_chunk(chunked, 2, (hsize_t[]){30, 5000});

	hid_t file = H5Fcreate("test.h5", H5F_ACC_TRUNC, H5P_DEFAULT, access);
	for (int kind = 0; kind < 4; kind++)
		move(H5Dcreate2(file, names[kind], H5T_NATIVE_INT, space, H5P_DEFAULT, kind & 2 ? chunked : H5P_DEFAULT, H5P_DEFAULT), rank, kind, 1);
	CHECK(H5Fclose(file) >= 0);
	MPI_Barrier(MPI_COMM_WORLD);

	file = H5Fopen("test.h5", H5F_ACC_RDONLY, access);
	for (int kind = 0; kind < 4; kind++)
		move(H5Dopen2(file, names[kind], H5P_DEFAULT), (rank + ranks / 2) % ranks, kind, 0);
	CHECK(H5Fclose(file) >= 0);
	return MPI_Finalize();
}
